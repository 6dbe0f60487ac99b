"""Waits until a program is ready. It asks the switch, so the program sees no connection and no fault counts a hit."""

import shlex
import subprocess
from contextlib import suppress
from typing import Any, Literal

from appswitch.app.parts.readiness import Observation, observe
from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import ListServices
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.states import UP
from appswitch.testing.process import NotReadyError, RunningProgram, now, tail

Ready = int | Literal["listen", "start"]

#: The seconds between two polls grow from the first value to the second.
_MIN_INTERVAL, _MAX_INTERVAL = 0.02, 0.1


def wait_until_ready(
    run_dir: RunDir, process: RunningProgram, ready: Ready, *, has_check: bool, timeout: float
) -> None:
    """Return when the program is ready. Otherwise stop it, and raise NotReadyError."""
    deadline, interval = now() + timeout, _MIN_INTERVAL
    while True:
        with suppress(subprocess.TimeoutExpired):
            process.wait(interval)
        if process.returncode == 0 and ready == "start" and not has_check:
            return
        observation = observe(run_dir, "", [process.name or ""])
        if (unmet := unmet_condition(observation, process.pid, ready, has_check=has_check)) is None:
            process._ready_services = _services_of(run_dir, observation, process.pid)
            return
        has_daemon = process.returncode == 0 and any(program.pid == process.pid for program in observation.programs)
        if process.returncode is not None and not has_daemon:
            problem = f"exited with code {process.returncode} before it was ready"
            break
        if now() >= deadline:
            problem = f"is not ready after {timeout:g}s, because {unmet}"
            break
        interval = min(interval * 1.3, _MAX_INTERVAL)
    process.stop()
    raise NotReadyError(f"`{shlex.join(process.args)}` {problem}. Its last output:\n{tail(process.output)}")


def _services_of(run_dir: RunDir, observation: Observation, pid: int) -> list[dict[str, Any]]:
    numbers = {program.number for program in observation.programs if program.pid == pid}
    return [row for row in client.request(run_dir, ListServices())["result"] if row["program"] in numbers]


def unmet_condition(observation: Observation, pid: int, ready: Ready, *, has_check: bool) -> str | None:
    """Return why the program with this first process is not ready, or None if it is."""
    program = next((program for program in observation.programs if program.pid == pid), None)
    if program is None:
        return "it has not started"
    listeners = observation.listeners_of(program)
    servers = sorted({each.port for each in listeners if each.protocol == "tcp" or each.port < FIRST_EPHEMERAL_PORT})
    if ready == "listen" and not servers:
        return 'it does not listen (for a program that never does, pass ready="start")'
    if isinstance(ready, int) and all(listener.port != ready for listener in listeners):
        return f"it does not listen on {ready}" + (f", but on {', '.join(map(str, servers))}" if servers else "")
    if has_check and program.health != UP:
        return "its health check does not pass" + (f" ({program.health_reason})" if program.health_reason else "")
    return None
