"""Keeps the user's PYTHON… variables from AppSwitch's own interpreters. Programs still inherit them.

Those variables are meant for the user's own code. In a switch they would affect everybody: PYTHONPATH can replace any
module, and PYTHON_LAZY_IMPORTS=all keeps messages from registering themselves. So Python runs with the option -E, which
the compiled launcher adds. An interpreter that has started without it replaces itself.
"""

import os
import sys
lazy from collections.abc import Mapping, Sequence

#: Lets the variables apply, for those who debug or test AppSwitch itself. native/launcher/program.c has the same name.
DEBUG_VARIABLE = "APPSWITCH_DEBUG_PYTHON"
#: Many container images set these. They change no behaviour, and so are not worth a second start.
_HARMLESS = (b"PYTHONUNBUFFERED", b"PYTHONDONTWRITEBYTECODE")
_PACKAGE_PARENT = os.path.abspath(f"{__file__}/../../../..")


def options() -> list[str]:
    """Return the options with which a new interpreter ignores the variables."""
    return [] if os.environ.get(DEBUG_VARIABLE) else ["-E"]


def is_affected_by(environment: Mapping[bytes, bytes]) -> bool:
    """Return whether this interpreter, if it has started with that environment, obeys a variable that it should not."""
    if sys.flags.ignore_environment or not options():
        return False
    return any(name.startswith(b"PYTHON") and name not in _HARMLESS for name in environment)


def library_folders() -> list[str]:
    """Return the folders of PYTHONPATH if that leads to this package, as after `pip install --target`, or else none.

    They then belong to the installation, and may have its libraries. They are searched last, so they replace no module.
    """
    folders = [os.path.abspath(folder) for folder in os.environ.get("PYTHONPATH", "").split(os.pathsep) if folder]
    return folders if _PACKAGE_PARENT in folders else []


def command(entry: Sequence[str], arguments: Sequence[str], module: str = "appswitch") -> list[str]:
    """Return the argv that runs a module with these arguments, in an interpreter that ignores the variables.

    `entry` is what tells Python to run it, such as a script's path. That is replaced if it may need PYTHONPATH.
    """
    if folders := library_folders():
        search_path = f"[{_PACKAGE_PARENT!a}, *sys.path, *{folders!a}]"
        code = f"import runpy, sys; sys.path = {search_path}; runpy.run_module({module!a}, run_name='__main__')"
        entry = ["-P", "-c", code]
    return [sys.executable, *options(), *entry, *arguments]
