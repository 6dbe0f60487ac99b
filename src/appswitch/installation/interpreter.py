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
_PACKAGE_PARENT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


def options() -> list[str]:
    """Return the options with which a new interpreter ignores the variables."""
    return [] if os.environ.get(DEBUG_VARIABLE) else ["-E"]


def is_affected_by(environment: Mapping[bytes, bytes]) -> bool:
    """Return whether this interpreter, if it has started with that environment, obeys a variable that it should not."""
    if sys.flags.ignore_environment or not options():
        return False
    return any(name.startswith(b"PYTHON") and name not in _HARMLESS for name in environment)


def command(entry: Sequence[str], arguments: Sequence[str]) -> list[str]:
    """Return the argv that runs `appswitch` with these arguments, in an interpreter that ignores the variables.

    `entry` is what tells Python to run it, such as the script's path. That is replaced if only PYTHONPATH may lead to
    the package, as after `pip install --target`.
    """
    if _PACKAGE_PARENT in map(os.path.abspath, filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))):
        code = f"import sys; sys.path.insert(0, {_PACKAGE_PARENT!a}); from appswitch.__main__ import main"
        entry = ["-P", "-c", f"{code}; sys.exit(main())"]
    return [sys.executable, *options(), *entry, *arguments]
