"""`appswitch version`."""

from __future__ import annotations

import sys

from appswitch import __version__
from appswitch.cli.main import leave_out_features, show
from appswitch.cli.options import Command, Values
from appswitch.trap import core


def main(_: Values) -> int:
    leave_out_features()
    status = show(f"appswitch {__version__}")
    if status == 0 and sys.stderr is not None:
        print(f"core: {core.in_words(core.why_not())}", file=sys.stderr)  # scripts read the one line above
    return status


COMMAND = Command("version", "", "Print the version; on standard error, whether it has the compiled core.", (), main)
