"""How `run` starts a switch: in nobody else's service or session, for others will depend on it."""

from __future__ import annotations

import os
import pwd
import resource
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress

from appswitch.cli import which_switch
from appswitch.control import paths
from appswitch.linux import control_groups

_LINGER = "/var/lib/systemd/linger"
_LIMITS = (resource.RLIMIT_CPU, resource.RLIMIT_FSIZE, resource.RLIMIT_AS, resource.RLIMIT_DATA)


def own_command() -> list[str]:
    """`appswitch` of this installation, whatever the current directory holds (python3 -P)."""
    script = sys.argv[0]
    ours = os.path.basename(script) == "appswitch" and os.access(script, os.R_OK)
    return [sys.executable, "-P", *([script] if ours else ["-m", "appswitch.cli.main"])]


def launch(command: Sequence[str], run_dir: str, patience: float) -> tuple[subprocess.CompletedProcess[bytes], str]:
    """Run `command`, which starts a switch in `run_dir`; how it ended, and what its user should know, if anything.

    OSError or subprocess.TimeoutExpired when it does not end.
    """
    group, uid = control_groups.own(), os.geteuid()
    unit = group.unit if group is not None else None
    done, placed = None, False
    if uid != 0 and unit is not None and (by := shutil.which("systemd-run")) is not None:
        scope = [by, "--user", "--scope", "--quiet", "--collect", f"--unit=appswitch-{os.getpid()}", "--"]
        done = _run([*scope, *command], patience)
        placed = done.returncode == 0 or done.stderr.startswith(b"appswitch: ")
    if done is None or not placed:
        done = _run(command, patience, group, run_dir)
        placed = group is not None and control_groups.has_own(group, run_dir)
    if done.returncode != 0:
        return done, ""
    told = [
        _in_unit(unit) if unit is not None and not placed else "",
        at_logout(run_dir),
        which_switch.barred(uid) if run_dir == paths.own(os.environ, uid).path else "",
    ]
    return done, "; ".join(filter(None, told))


def _run(
    command: Sequence[str], patience: float, group: control_groups.Group | None = None, run_dir: str = ""
) -> subprocess.CompletedProcess[bytes]:
    """With `group`: the command leaves it, if it may, for one of the switch's own."""

    def prepare() -> None:
        _shed_limits()
        if group is not None and group.path != "/":
            control_groups.enter_own(group, run_dir)

    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        timeout=patience,
        preexec_fn=prepare,
    )


def _shed_limits() -> None:
    """What the caller may use at most, and how soon it must give way, is not meant for a switch."""
    for which in _LIMITS:
        for most in (resource.RLIM_INFINITY, resource.getrlimit(which)[1]):
            with suppress(OSError, ValueError):
                resource.setrlimit(which, (most, most))
                break
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, min(0, os.getpriority(os.PRIO_PROCESS, 0)))
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as badness:
        badness.write("0")


def is_removed_at_logout(run_dir: str, environ: Mapping[str, str], uid: int) -> bool:
    """Does the directory go with the user's last session (XDG Base Directory Specification)?"""
    session = environ.get("XDG_RUNTIME_DIR", "")
    if not os.path.isabs(session) or not run_dir.startswith(os.path.normpath(session) + "/"):
        return False
    try:
        return not os.path.exists(f"{_LINGER}/{pwd.getpwuid(uid).pw_name}")
    except KeyError:
        return True


def _in_unit(unit: str) -> str:
    return (
        f"the switch was started within {unit} and stops with it, which leaves its programs without network: run "
        "`appswitch up` first, outside of that"
    )


def at_logout(run_dir: str) -> str:
    """A sentence when the switch there does not outlive this user's log-out, else nothing."""
    if not is_removed_at_logout(run_dir, os.environ, os.geteuid()):
        return ""
    return (
        f"{run_dir} is removed when you log out, which leaves running programs without network: `loginctl "
        "enable-linger` prevents that"
    )
