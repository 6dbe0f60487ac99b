"""The AppArmor profile that lets one installation of AppSwitch create user namespaces on Ubuntu 24.04 and later."""

import hashlib
import os
import shlex
import sys

from appswitch.util.installation import script

PROFILE_DIR = "/etc/apparmor.d"
_PACKAGED_PATH = "/usr/bin/appswitch"
#: In a profile, these characters would act as wildcards or end the path.
_SPECIAL = frozenset('"\\*?[]{}^')
_PROFILE = """\
# Written by `appswitch apparmor install`. It confines nothing: it lets this command create user namespaces.
abi <abi/4.0>,

profile {name} "{command}" flags=(unconfined) {{
  userns,

  include if exists <local/{name}>
}}
"""


def command_path() -> str:
    """Return the real path of this installation's `appswitch` script. AppArmor matches that, not the interpreter."""
    path = sys.argv[0] if _is_started_by_script() else script.find()
    return os.path.realpath(path or f"{os.path.dirname(sys.executable)}/appswitch")


def _is_started_by_script() -> bool:
    return os.path.basename(sys.argv[0]) == "appswitch"


def is_script(path: str) -> bool:
    """Return whether a file is a script. A profile for an interpreter would exempt every program that it runs."""
    try:
        with open(path, "rb") as file:
            return file.read(2) == b"#!"
    except OSError:
        return False


def remedy() -> str:
    """Return what an ordinary user must do to get the profile, as one clause."""
    command = command_path()
    if not _is_started_by_script() and os.path.exists(f"{PROFILE_DIR}/{profile_name(command)}"):
        return f"start {command}, which has an AppArmor profile that allows it, instead of `python -m appswitch`"
    return f"run `{install_command()}` to allow it for the `appswitch` command alone"


def install_command() -> str:
    """Return the command that installs the profile. It has the full path, since sudo's PATH lacks virtualenvs."""
    return f"sudo {shlex.quote(command_path())} apparmor install"


def profile_name(command: str) -> str:
    """Return the profile's name. It is unique to the installation, so that one does not replace another's profile."""
    if command == _PACKAGED_PATH:
        return "appswitch"
    return f"appswitch-{hashlib.sha256(os.fsencode(command)).hexdigest()[:12]}"


def profile(command: str) -> str:
    """Return the profile's text. Raises ValueError if the path cannot be written so that it matches only itself."""
    if special := [char for char in command if char in _SPECIAL or not char.isprintable()]:
        raise ValueError(f"the path {command} contains {special[0]!r}, which is special to AppArmor")
    return _PROFILE.format(name=profile_name(command), command=command)
