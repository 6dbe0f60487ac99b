"""The entry point with which a keeper executes its replacement, for a restart or an upgrade.

It runs `from appswitch.switch import daemon; daemon.succeed(fd)` in a new interpreter. The previous release does the
same, so this module keeps its name. Like `appswitch up`, it starts a program, and so names the product's assembly. No
module imports it.
"""

import os
import sys
from importlib import import_module

from appswitch.util.installation import interpreter
lazy from appswitch.switch import startup  # not before the user's variables are out of the way


def succeed(memory: int) -> None:
    """Run the keeper with all features. `memory` is the memfd with the state of the previous keeper."""
    if interpreter.is_affected_by(os.environb):  # the previous release may have passed no -E
        os.execv(sys.executable, [sys.executable, *interpreter.options(), *sys.orig_argv[1:]])
    sys.path += interpreter.library_folders()
    startup.succeed(memory, import_module("appswitch.assembly").FEATURES)
