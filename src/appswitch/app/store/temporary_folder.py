"""Gives each copy but the main folder's its own TMPDIR, because tools record their ports and pids there.

The folder has a short, random name in the shell's temporary folder, so that the path of a Unix socket in it fits, and
no other user can make it first. A link in the copy's state directory leads to it.
"""

import os
import shutil
import stat
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from appswitch.app.plan import Plan
from appswitch.control.errors import SwitchError

VARIABLE = "TMPDIR"
_LINK, _PREFIX = "tmp", "app-"
#: systemd-tmpfiles removes old folders once they are empty, but spares a file with the sticky bit.
_MARKER = ".appswitch"


def environment(plan: Plan, state: Path, shell: Mapping[str, str]) -> dict[str, str]:
    """Return the shell's variables for the programs of the copy with this state directory. Raises SwitchError."""
    if plan.sandbox is not None or plan.name == plan.application:  # a sandbox has its own /tmp
        return dict(shell)
    parent = shell.get(VARIABLE, "")
    parent = parent if os.path.isabs(parent) and os.access(parent, os.W_OK) else "/tmp"
    try:
        return {**shell, VARIABLE: _existing(state) or _create(state, parent)}
    except OSError as error:
        raise SwitchError(
            f"cannot make the temporary folder of {plan.name} ({error.strerror}: {error.filename}): fix that, or set "
            f"{VARIABLE} to a folder that you can write to"
        ) from None


def remove(state: Path) -> None:
    """Remove the temporary folder of the copy with this state directory, if it has one."""
    if folder := _existing(state):
        shutil.rmtree(folder, ignore_errors=True)


def _existing(state: Path) -> str | None:
    """Return the recorded folder, unless it is gone. After a reboot, another user may have taken its name."""
    with suppress(OSError):
        info = os.lstat(folder := os.readlink(state / _LINK))
        if stat.S_ISDIR(info.st_mode) and info.st_uid == os.geteuid():
            return folder
    return None


def _create(state: Path, parent: str) -> str:
    """Create and record a folder, unless another command does so first. Return the recorded one. Raises OSError."""
    folder = tempfile.mkdtemp(prefix=_PREFIX, dir=parent)
    Path(folder, _MARKER).touch(stat.S_ISVTX | 0o600)
    os.chmod(folder, stat.S_ISVTX | 0o777)  # like /tmp, because a server of root's may change its user
    for each in (*reversed(state.parents[:3]), state):
        each.mkdir(0o700, parents=True, exist_ok=True)
    if not _existing(state):
        (state / _LINK).unlink(missing_ok=True)
    with suppress(FileExistsError):
        os.symlink(folder, state / _LINK)
    if (recorded := os.readlink(state / _LINK)) != folder:
        shutil.rmtree(folder)
    return recorded
