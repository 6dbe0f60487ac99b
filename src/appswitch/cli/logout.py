"""Tells whether a run directory is removed when its user logs out."""

from __future__ import annotations

import os
import pwd
from collections.abc import Mapping

_LINGER_DIR = "/var/lib/systemd/linger"


def is_removed_at_logout(run_dir: str, environ: Mapping[str, str], uid: int) -> bool:
    """Return whether the directory is removed with the user's last session (XDG Base Directory Specification)."""
    runtime_dir = environ.get("XDG_RUNTIME_DIR", "")
    if not os.path.isabs(runtime_dir) or not run_dir.startswith(os.path.normpath(runtime_dir) + "/"):
        return False
    try:
        return not os.path.exists(f"{_LINGER_DIR}/{pwd.getpwuid(uid).pw_name}")
    except KeyError:
        return True


def logout_warning(run_dir: str) -> str:
    """Return a warning if the run directory is removed when this user logs out, or else ""."""
    if not is_removed_at_logout(run_dir, os.environ, os.geteuid()):
        return ""
    return (
        f"{run_dir} is removed when you log out, which leaves running programs without network: `loginctl "
        "enable-linger` prevents that"
    )
