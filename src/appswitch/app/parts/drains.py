"""Drains an instance of a part before it is stopped, if other instances remain to take its new connections."""

import time
from collections.abc import Collection
from contextlib import suppress

from appswitch.app.parts import readiness
from appswitch.app.parts.readiness import Observation
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import Drain
from appswitch.model.serving.draining import SHOW, UNDRAIN, WITHDRAW
from appswitch.model.states import OPEN

#: The maximum seconds to wait for open connections, as for `appswitch stop`.
DRAIN_TIME = 10.0
_POLL_INTERVAL = 0.05


def programs_to_drain(observation: Observation, leaving_pids: Collection[int]) -> dict[int, int]:
    """Return the program numbers, by pid, of those leaving servers whose part keeps an instance on any host."""
    leaving = [program for program in observation.programs if program.pid in leaving_pids]
    numbers = {program.number for program in leaving}
    remaining_labels = {
        listener.label
        for listener in observation.listeners
        if listener.is_server and listener.state in OPEN and (listener.host or listener.program not in numbers)
    }
    return {
        program.pid: program.number
        for program in leaving
        if program.label in remaining_labels and any(each.is_server for each in observation.listeners_of(program))
    }


def find(run_dir: RunDir, copy_digest: str, labels: Collection[str], leaving_pids: Collection[int]) -> dict[int, int]:
    """Ask the switch about the parts with these labels, and return `programs_to_drain`. Without a switch, none is."""
    names = [label.partition("/")[0] for label in labels]
    for _ in range(2):  # a supervisor that crashes drops the request, and its successor answers the next
        with suppress(SwitchError):
            return programs_to_drain(readiness.observe(run_dir, copy_digest, names), leaving_pids)
    return {}


class ProgramDrain:
    """The drain of one program. The switch awaits its connections, and the caller stops it afterwards."""

    def __init__(self, run_dir: RunDir, program: int) -> None:
        self._run_dir = run_dir
        self._program = program
        self._started_at = self._poll_at = time.monotonic()
        self._action = WITHDRAW
        self._has_connections = True

    def step(self, limit: float | None) -> bool:
        """Return True once the connections have closed, or after DRAIN_TIME or a shorter `limit` in seconds."""
        now = time.monotonic()
        if now - self._started_at >= (DRAIN_TIME if limit is None else min(limit, DRAIN_TIME)):
            return True
        if self._has_connections and now >= self._poll_at:
            self._poll_at = now + _POLL_INTERVAL
            with suppress(SwitchError):  # the switch may be restarting
                self._has_connections = self._request(self._action)
                self._action = SHOW
        return not self._has_connections

    def cancel(self) -> bool:
        """Let the program get connections again. Return False if the switch has not confirmed that."""
        try:
            self._request(UNDRAIN)
        except SwitchError:
            return False
        return True

    def _request(self, action: str) -> bool:
        """Send a request, and return whether connections are still awaited."""
        reply = client.request(self._run_dir, Drain(action=action, programs=[self._program], seconds=DRAIN_TIME))
        return any(row["waiting"] for row in reply["result"])
