"""Stops the parts of a run. `keys` selects some of them, or all if it is None.

Normally its runner does that. If the runner has died, this module stops the leftover processes itself.
"""

import time
from collections.abc import Collection, Sequence
from contextlib import closing, suppress

from appswitch.app import status
from appswitch.app.copy.discovery import Run
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.parts import diagnosis, leftovers, readiness
from appswitch.app.session import Session, connect_or_lock
from appswitch.app.store import docker_status
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GiveUpNames
from appswitch.features.docker import housekeeping
from appswitch.features.docker.settings import DockerError, DockerSettings
from appswitch.util.text.diagnostics import print_stderr, warn


def stop(run: Run, keys: list[str] | None, timeout: float | None) -> list[int]:
    """Stop the parts of a run, with or without its runner. Return the PIDs that survived."""
    if not has_name(run):
        survivors = stop_leftovers(run.state, run.status, keys, timeout)
    elif (answer := _ask_runner(run.state, run.status, keys, timeout)) is not None:
        survivors = answer
    else:
        survivors = stop_without_runner(run.state, keys, timeout, run.status)
    with suppress(SwitchError):  # the switch is down
        client.request(run.run_dir, GiveUpNames(file=run.digest))
    with suppress(SwitchError):
        for program in readiness.observe(run.run_dir, run.digest).own_programs(run.digest):
            if not program.managed and keys is None and diagnosis.is_part(program):
                warn(f"{program.label} keeps running (pid {program.pid}): systemd or `appswitch app exec` started it")
            elif program.is_command and program.opens and keys is None:
                warn(f"a server of `app run` keeps running (pid {program.pid}): end it where you have started it")
    return survivors


def has_name(run: Run) -> bool:
    """Return False if another folder's application has taken over the run's name, and so its directory."""
    return (stored := run.state.read()) is None or stored.digest == run.digest


def _ask_runner(state: StateDir, saved: RunStatus, keys: list[str] | None, timeout: float | None) -> list[int] | None:
    """Ask the runner to stop the parts. Return the PIDs that survived, or None if the runner is absent or dies."""
    if (sock := state.connect()) is None:
        return None
    printer = Printer((row.name for row in saved.parts), 2)
    with closing(Session(state, sock, lambda _, lines: printer.lines(lines), for_stopping=True)) as session:
        session.send_down(keys, timeout)
        session.wait(lambda: has_stopped(session, keys))
    return None if session.is_closed and not session.has_ended else session.survivors


def has_stopped(session: Session, keys: Collection[str] | None) -> bool:
    """Return whether these parts have stopped, while the runner continues with others."""
    stopping = [*session.deploy.stopping, *(row.key for row in session.rows if row.state == status.STOPPING)]
    return not session.is_ending and not any(keys is None or key in keys for key in stopping)


def stop_without_runner(
    state: StateDir, keys: Collection[str] | None, timeout: float | None, last_known: RunStatus | None = None
) -> list[int]:
    """Stop the parts under the runner's lock, and update the saved status. Return the PIDs that survived."""
    lock = connect_or_lock(state)
    if not isinstance(lock, int):  # a new runner is up, and has cleaned up already
        lock.close()
        return []
    with open(lock, "rb"):
        if (saved := state.read() or last_known) is None:
            return []
        survivors = stop_leftovers(state, saved, keys, timeout)
        if keys is None:
            stop_containers(state, timeout)
        if saved.parts and not saved.ended and not survivors:
            rows = [
                row._replace(state=status.STOPPED, detail="", pid=None, process=None, urls=[])
                if (keys is None or row.key in keys) and not row.has_failed
                else row
                for row in saved.parts
            ]
            with suppress(OSError):
                state.write(saved._replace(parts=rows, ended=keys is None))
    return survivors


def stop_leftovers(state: StateDir, saved: RunStatus, keys: Collection[str] | None, timeout: float | None) -> list[int]:
    """Stop the processes that a runner has left behind, printing each part. Return the PIDs that survived."""
    printer = Printer((row.name for row in saved.parts), 2)

    def on_stopped(name: str, outcome: str) -> None:
        printer.lines([LogLine(time.time(), name, outcome, is_note=True)])

    return leftovers.stop(state.run_dir, saved, keys, timeout, on_stopped)


def stop_containers(state: StateDir, timeout: float | None, unless: DockerSettings | None = None) -> None:
    """Stop the containers that a runner has left running, `unless` the next one has the same settings."""
    if (docker := docker_status.read(state)) is None or (unless and docker.settings.digest == unless.digest):
        return
    try:
        if docker.has_proxy and (stopped := housekeeping.stop_containers(docker.settings, timeout)):
            print_stderr(f"stopped the containers {', '.join(stopped)}")
    except DockerError as error:
        warn(f"the containers of {state.name} may still run, because {error}")
    docker_status.remove(docker.settings)


def survivors_message(pids: Sequence[int]) -> str:
    return f"cannot end the processes {', '.join(map(str, pids))}: they are stuck, or the signal was denied"
