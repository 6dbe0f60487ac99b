"""Keeps the node's switch up, from the DaemonSet's privileged container, and reports its state to the probes."""

import fcntl
import logging
import os
import signal
import subprocess
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, NoReturn

from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetHealth
from appswitch.features.kubernetes import host, install, probe

log = logging.getLogger("appswitch.monitor")

UP, DOWN, SILENT, STUCK = "up", "down", "not answering", "partly stuck"
#: Seconds that the switch may be in each bad state. Where there is systemd, it restarts the switch before that.
GRACE = {DOWN: 5.0, SILENT: 60.0, STUCK: 60.0}
_CHECK_INTERVAL = 1.0


class NodeHealth(NamedTuple):
    """A restart cures any `state` but UP. `problem` says why the node is not ready; `stuck` has the pids to kill."""

    state: str
    problem: str = ""
    stuck: tuple[int, ...] = ()


def run(arguments: list[str], settings: Mapping[str, str], status_file: str) -> NoReturn:
    """Watch the switch forever. `arguments` are the installer's. Raises SwitchError if it cannot be started again."""
    run_dir = RunDir(f"{host.ROOT}{install.run_dir_of(settings)}")
    fcntl.flock(os.open(f"{host.ROOT}{install.HOME}", os.O_RDONLY), fcntl.LOCK_SH)  # holds off `uninstall`
    state, since = UP, 0.0
    while True:
        found = check(run_dir)
        if found.state != state:
            state, since = found.state, time.monotonic()
            log.log(logging.INFO if state == UP else logging.WARNING, "the switch is %s", state)
        probe.write_status(status_file, found.problem, needs_restart=state != UP)
        if state != UP and time.monotonic() - since > GRACE[state]:
            if state == DOWN:
                _start(arguments, settings)
            else:
                kill_unresponsive(run_dir, found)
            since = time.monotonic()
        time.sleep(_CHECK_INTERVAL)


def check(run_dir: RunDir) -> NodeHealth:
    """Ask the switch to measure its health."""
    try:
        if (connection := client.connect(run_dir, uid=os.geteuid())) is None:
            return NodeHealth(DOWN, f"the node's switch is {DOWN}")
        with connection:
            problems = connection.request(GetHealth())["result"]["problems"]
    except client.Refused:  # a refusal is an answer too
        return NodeHealth(UP)
    except SwitchError:
        return NodeHealth(SILENT, f"the node's switch is {SILENT}")
    stuck = tuple(problem["pid"] for problem in problems if not problem["live"])
    text = "; ".join(problem["text"] for problem in problems if not problem["ready"])
    return NodeHealth(STUCK if stuck else UP, text, stuck)


def kill_unresponsive(run_dir: RunDir, health: NodeHealth) -> None:
    """Kill the processes that `check` has just found stuck, or the supervisor if it has not answered."""
    if health.state == SILENT:
        _kill_supervisor(run_dir)
    else:
        _kill(health.stuck)


def _kill(pids: Iterable[int]) -> None:
    """Kill processes that the switch has just reported. It replaces them, and its programs keep their connections."""
    for pid in pids:
        log.warning("killing process %d of the switch", pid)
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def _start(arguments: list[str], settings: Mapping[str, str]) -> None:
    """Run the installer of the node's current release, which during a rollout may be newer than ours."""
    log.warning("starting the switch again")
    command = [str(install.CURRENT / "bin/appswitch"), *arguments, "--on-host"]
    if subprocess.run(command, env=install.environment(settings), preexec_fn=host.enter).returncode:
        raise SwitchError("the switch is down, and cannot be started: the lines above say why")


def _kill_supervisor(run_dir: RunDir) -> None:
    """Kill the process that should answer. The switch replaces it, and its programs keep their connections."""
    with suppress(OSError, ValueError):
        pid = int(Path(run_dir.lock).read_text())
        if os.path.samefile(f"/proc/{pid}/cwd", run_dir.path):  # otherwise the pid has been reused
            log.warning("killing the switch's supervisor, process %d", pid)
            os.kill(pid, signal.SIGKILL)
