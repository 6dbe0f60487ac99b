"""Chooses between root's system-wide switch and a user's own: handles `--switch`, and words the related notices."""

import os
lazy import grp

from appswitch.cli.parsing.options import RUN_DIR, SWITCH, UsageError, Values
from appswitch.control import client, paths
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir

#: These commands print a notice if both switches are up, because the user may miss a service of the other one.
_COMMANDS_WITH_NOTICE = ("run", "resolve", "status", "services", "members")

#: What `up` says of a switch that it has not started itself.
ALREADY_UP = "is already up."


def choose(command: str, values: Values) -> str:
    """Translate --switch into --run-dir, and return a notice for the user or "". Raises UsageError or SwitchError."""
    choice, uid = values.one(SWITCH.name), os.geteuid()
    if choice is None:
        is_explicit = values.flag(RUN_DIR.name) or os.environ.get(paths.RUN_DIR_VARIABLE)
        if command == "run" and access_denial(uid):  # the user has no choice, and was told when the switch started
            return ""
        return shadowing_notice(uid) if command in _COMMANDS_WITH_NOTICE and not is_explicit else ""
    if values.flag(RUN_DIR.name):
        raise UsageError("--switch and --run-dir are mutually exclusive: both choose the switch")
    if choice == "system" and uid != 0:
        if reason := access_denial(uid):
            raise SwitchError(reason)
        if not _is_up(RunDir(paths.SYSTEM_RUN_DIR), uid):
            raise SwitchError("root's switch is not up: run `sudo appswitch up`, or use --switch own")
    values.put(RUN_DIR.name, paths.SYSTEM_RUN_DIR if choice == "system" else paths.user_run_dir(os.environ, uid).path)
    return ""


def defaults_to_system(values: Values, uid: int) -> bool:
    """Return whether an ordinary user has chosen no switch, has none that is up, and so uses root's."""
    if uid == 0 or paths.explicit_run_dir(values.one(RUN_DIR.name), os.environ) is not None:
        return False
    return not _is_up(paths.user_run_dir(os.environ, uid), uid) and _is_up(RunDir(paths.SYSTEM_RUN_DIR), uid)


def shadowing_notice(uid: int) -> str:
    """Return a notice if this user's own switch hides root's, or else ""."""
    system_dir, own_dir = RunDir(paths.SYSTEM_RUN_DIR), paths.user_run_dir(os.environ, uid)
    if uid == 0 or not os.path.exists(system_dir.control) or not _is_up(own_dir, uid):
        return ""
    detail = access_denial(uid)
    if not detail and _is_up(system_dir, uid):
        detail = f"you can also use root's switch in {system_dir}: --switch system uses that"
    return detail and f"this is your own switch in {own_dir} (--switch own hides this line); {detail}"


def is_unchosen_own(values: Values, run_dir: RunDir, uid: int) -> bool:
    """Return whether `run_dir` has an ordinary user's own switch, which nobody has named, while root's is up."""
    system_dir = RunDir(paths.SYSTEM_RUN_DIR)
    if uid == 0 or run_dir == system_dir or paths.explicit_run_dir(values.one(RUN_DIR.name), os.environ) is not None:
        return False
    return bool(access_denial(uid)) or _is_up(system_dir, uid)


def steps_to_system(uid: int) -> str:
    """Return the commands after which a user's commands go to root's switch."""
    steps = "stop your own switch with `appswitch down`"
    if not access_denial(uid):
        return steps
    if (group := _socket_group()) is None:
        return f"{steps}, have root give your group access with `appswitch up --socket-group GROUP`"
    return f'{steps}, run `sudo usermod -aG {group} "$USER"`, log in again'


def access_denial(uid: int) -> str:
    """Return an explanation if root has a switch that this user may not connect to, or else ""."""
    control = RunDir(paths.SYSTEM_RUN_DIR).control
    if uid == 0 or not os.path.exists(control) or os.access(control, os.W_OK):
        return ""
    fix = (
        "root can restart it with `appswitch down` and `appswitch up --socket-group GROUP`, and add you to that "
        "group; then log in again"
    )
    if group := _socket_group():
        fix = f"ask root to add you to the group {group}, then log in again"
    return f"you have no access to root's switch in {paths.SYSTEM_RUN_DIR}, so you do not see its services: {fix}"


def _socket_group() -> str | None:
    """Return the name of the group whose members may use root's switch, if there is one."""

    try:
        gid = os.stat(RunDir(paths.SYSTEM_RUN_DIR).control).st_gid
        return grp.getgrgid(gid).gr_name if gid else None
    except OSError, KeyError:
        return None


def _is_up(run_dir: RunDir, uid: int) -> bool:
    try:
        return client.is_up(run_dir, uid=uid)
    except SwitchError:
        return False
