"""`appswitch version`: prints the version, and whether the optional C core and C launcher are in use."""

import json
import os

from appswitch import __version__
from appswitch.cli.main import disable_features, print_result
from appswitch.cli.parsing.options import OUTPUT, Command, Values
lazy from appswitch.launch import launcher
lazy from appswitch.trap import core


def main(values: Values) -> int:
    disable_features()
    if values.one("--output") != "json" and not os.isatty(1):
        return print_result(f"appswitch {__version__}")  # scripts rely on one line

    reason = launcher.why_not()
    if values.one("--output") == "json":
        launcher_status = {"compiled": reason is None, "reason": reason}
        return print_result(json.dumps({"version": __version__, "core": core.document(), "launcher": launcher_status}))
    details = f"\ncore: {core.describe(core.load())}\nlauncher: {core.describe(reason)}"
    return print_result(f"appswitch {__version__}{details}")


COMMAND = Command(
    "version",
    "[OPTIONS]",
    "Print the version. On a terminal, and in JSON, also whether it has the compiled core and launcher.",
    (OUTPUT,),
    main,
    "\nJSON: {version, core: {compiled, reason (why not, or null)}, launcher: {compiled, reason}}",
)
