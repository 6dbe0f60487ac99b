"""Tells whether a run directory is removed when its user logs out."""

import os
import pwd
import subprocess
from collections.abc import Mapping

from appswitch.linux.isolation import control_groups

_LINGER_DIR = "/var/lib/systemd/linger"
_LOGIND_TIMEOUT = 5.0


def is_removed_at_logout(run_dir: str, environ: Mapping[str, str], uid: int) -> bool:
    """Return whether the directory is removed with the user's last session (XDG Base Directory Specification)."""
    runtime_dir = environ.get("XDG_RUNTIME_DIR", "")
    if not os.path.isabs(runtime_dir) or not run_dir.startswith(os.path.normpath(runtime_dir) + "/"):
        return False
    try:
        return not os.path.exists(f"{_LINGER_DIR}/{pwd.getpwuid(uid).pw_name}")
    except KeyError:
        return True


def spares_processes(logind_properties: str) -> bool:
    """Return whether logind lets processes outlive their session, given what `loginctl show-session` has printed."""
    properties = dict(line.partition("=")[::2] for line in logind_properties.splitlines())
    return properties.get("KillUserProcesses") == "no" and not properties.get("KillOnlyUsers")


def _is_kept_by_session(run_dir: str) -> bool:
    """Return whether programs that are started here keep the directory, as a login session's processes do.

    logind is asked, because the default of KillUserProcesses differs between distributions.
    """
    group = control_groups.own()
    if group is None or not group.is_session or not run_dir.startswith(f"/run/user/{os.geteuid()}/"):
        return False
    try:
        shown = subprocess.run(["loginctl", "show-session"], input=b"", capture_output=True, timeout=_LOGIND_TIMEOUT)
    except OSError, subprocess.TimeoutExpired:
        return False
    return spares_processes(os.fsdecode(shown.stdout))


def logout_warning(run_dir: str) -> str:
    """Return a warning if the run directory is removed when this user logs out, or else ""."""
    if not is_removed_at_logout(run_dir, os.environ, os.geteuid()) or _is_kept_by_session(run_dir):
        return ""
    return (
        f"{run_dir} is removed when you log out, which leaves running programs without network: `loginctl "
        "enable-linger` prevents that"
    )
