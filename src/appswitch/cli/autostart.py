"""Starts a switch on behalf of `appswitch run` when none is up.

Other programs will depend on that switch, so it must not stop with the caller's systemd unit or inherit the caller's
limits. It gets a systemd scope or a cgroup of its own where possible. Otherwise the user is warned.
"""

import os
import resource
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress

from appswitch.cli import which_switch
from appswitch.cli.logout import logout_warning
from appswitch.control import paths
from appswitch.linux.isolation import control_groups
from appswitch.util.installation import interpreter

#: The resource limits that the switch must not inherit.
_LIMITS = (resource.RLIMIT_CPU, resource.RLIMIT_FSIZE, resource.RLIMIT_AS, resource.RLIMIT_DATA)
_UNIT_WARNING = (
    "the switch was started within {unit} and stops with it, which leaves its programs without network: run "
    "`appswitch up` first, outside of that"
)


def own_command(*arguments: str) -> list[str]:
    """Return the argv that runs this installation's `appswitch`. -P keeps the current directory off sys.path."""
    script = sys.argv[0]
    is_our_script = os.path.basename(script) == "appswitch" and os.access(script, os.R_OK)
    return interpreter.command(["-P", script] if is_our_script else ["-P", "-m", "appswitch"], arguments)


def launch(command: Sequence[str], run_dir: str, timeout: float) -> tuple[subprocess.CompletedProcess[bytes], str]:
    """Run `command`, which starts a switch in `run_dir`. Return its result, and a notice for the user or "".

    Raises OSError if it cannot be run, and subprocess.TimeoutExpired if it does not finish.
    """
    group, uid = control_groups.own(), os.geteuid()
    unit = group.unit if group is not None else None
    result, detached = None, False  # `detached`: the switch runs outside of the caller's unit
    if uid != 0 and unit is not None and (systemd_run := shutil.which("systemd-run")) is not None:
        scope = [systemd_run, "--user", "--scope", "--quiet", "--collect", f"--unit=appswitch-{os.getpid()}", "--"]
        result = _run([*scope, *command], timeout)
        # An error that starts with our name comes from the command, so systemd-run itself has worked.
        detached = result.returncode == 0 or result.stderr.startswith(b"appswitch: ")
    if result is None or not detached:
        result = _run(command, timeout, group, run_dir)
        detached = group is not None and control_groups.has_own(group, run_dir)
    # If several commands start a switch at once, only the one that has succeeded warns.
    if result.returncode != 0 or which_switch.ALREADY_UP.encode() in result.stdout:
        return result, ""
    notices = [logout_warning(run_dir)]
    if unit is not None and not detached:
        notices.insert(0, _UNIT_WARNING.format(unit=unit))
    if run_dir == paths.user_run_dir(os.environ, uid).path:
        notices.append(which_switch.access_denial(uid))
    return result, "; ".join(filter(None, notices))


def _run(
    command: Sequence[str], timeout: float, group: control_groups.ControlGroup | None = None, run_dir: str = ""
) -> subprocess.CompletedProcess[bytes]:
    """Run the command without the caller's limits. If permitted, move it from `group` to the switch's own cgroup."""

    def prepare() -> None:
        _reset_limits()
        if group is not None and group.path != "/":
            control_groups.enter_own(group, run_dir)

    return subprocess.run(
        command,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=timeout,
        preexec_fn=prepare,
    )


def _reset_limits() -> None:
    """Lift the caller's resource limits, niceness and OOM score as far as permitted, so the switch is free of them."""
    for kind in _LIMITS:
        for limit in (resource.RLIM_INFINITY, resource.getrlimit(kind)[1]):  # unlimited, or else the hard limit
            with suppress(OSError, ValueError):
                resource.setrlimit(kind, (limit, limit))
                break
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, 0, min(0, os.getpriority(os.PRIO_PROCESS, 0)))
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as oom_score:
        oom_score.write("0")
