"""`appswitch version`."""

from __future__ import annotations

import json
import os

from appswitch import __version__
from appswitch.cli.main import leave_out_features, show
from appswitch.cli.options import OUTPUT, Command, Values
from appswitch.trap import core


def main(values: Values) -> int:
    leave_out_features()
    if values.one("--output") == "json":
        return show(json.dumps({"version": __version__, "core": core.document()}))
    for_people = f"\ncore: {core.in_words(core.why_not())}" if os.isatty(1) else ""  # scripts rely on one line
    return show(f"appswitch {__version__}{for_people}")


COMMAND = Command(
    "version",
    "[OPTIONS]",
    "Print the version. On a terminal, and in JSON, also whether it has the compiled core.",
    (OUTPUT,),
    main,
    "\nJSON: {version, core: {compiled, reason (why not, or null)}}",
)
