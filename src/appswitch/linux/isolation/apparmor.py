"""The AppArmor profile that lets one installation of AppSwitch create user namespaces on Ubuntu 24.04 and later."""

from __future__ import annotations

import hashlib
import os
import shlex
import sys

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
    started_by_script = os.path.basename(sys.argv[0]) == "appswitch"
    return os.path.realpath(sys.argv[0] if started_by_script else f"{os.path.dirname(sys.executable)}/appswitch")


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
