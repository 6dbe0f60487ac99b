"""Root's switch or a user's own: what `--switch` means, and what a user is told when both are up."""

from __future__ import annotations

import os

from appswitch.cli.options import RUN_DIR, SWITCH, UsageError, Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir

#: Whoever runs one of these may miss a service of the other switch.
_TELLING = ("run", "resolve", "status", "services")


def choose(command: str, values: Values) -> str:
    """Turn --switch into --run-dir. Returns what the user should know, if anything. UsageError, SwitchError."""
    wanted, uid = values.one(SWITCH.name), os.geteuid()
    if wanted is None:
        chosen = values.flag(RUN_DIR.name) or os.environ.get(paths.ENVIRONMENT)
        return remark(uid) if command in _TELLING and not chosen else ""
    if values.flag(RUN_DIR.name):
        raise UsageError("--switch and --run-dir are mutually exclusive: both choose the switch")
    if wanted == "system" and uid != 0:
        if reason := barred(uid):
            raise SwitchError(reason)
        if not _is_up(RunDir(paths.ROOTS), uid):
            raise SwitchError("root's switch is not up: run `sudo appswitch up`, or use --switch own")
    values.put(RUN_DIR.name, paths.ROOTS if wanted == "system" else paths.own(os.environ, uid).path)
    return ""


def remark(uid: int) -> str:
    """A sentence when this user's own switch hides root's, else nothing."""
    roots, own = RunDir(paths.ROOTS), paths.own(os.environ, uid)
    if uid == 0 or not os.path.exists(roots.control) or not _is_up(own, uid):
        return ""
    other = barred(uid)
    if not other and _is_up(roots, uid):
        other = f"you can also use root's switch in {roots}: --switch system uses that"
    return other and f"this is your own switch in {own} (--switch own hides this line); {other}"


def barred(uid: int) -> str:
    """A sentence when root has a switch that does not admit this user, else nothing."""
    control = RunDir(paths.ROOTS).control
    if uid == 0 or not os.path.exists(control) or os.access(control, os.W_OK):
        return ""
    import grp  # here, for most runs do not come so far

    mend = (
        "root can restart it with `appswitch down` and `appswitch up --socket-group GROUP`, and add you to that "
        "group; then log in again"
    )
    try:
        if gid := os.stat(control).st_gid:
            mend = f"ask root to add you to the group {grp.getgrgid(gid).gr_name}, then log in again"
    except (OSError, KeyError):
        pass
    return f"you have no access to root's switch in {paths.ROOTS}, so you do not see its services: {mend}"


def _is_up(run_dir: RunDir, uid: int) -> bool:
    try:
        connection = client.connect(run_dir, uid=uid)
    except SwitchError:
        return False
    if connection is not None:
        connection.close()
    return connection is not None
