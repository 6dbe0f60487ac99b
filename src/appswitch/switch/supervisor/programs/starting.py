"""Delays the start of a program until the processes that serve it, such as its worker, have taken it over.

The relay, which carries UDP, is only awaited if other programs share the virtual IP, because they must reach each other
at once. That wait has a timeout, so a stalled relay cannot block starts.
"""

import logging
from collections.abc import Callable
from functools import partial

from appswitch.linux.events.timers import Timers
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.control import ControlClient

log = logging.getLogger("appswitch.supervisor")

#: Seconds for the relay to attach a program. It usually takes a few milliseconds.
RELAY_TIMEOUT = 1.0


class StartingPrograms:
    """Tracks the starting programs, and calls `on_ready` with the client of each that is ready."""

    def __init__(self, timers: Timers, relay: Child, on_ready: Callable[[ControlClient], None]) -> None:
        self._timers, self._relay, self._on_ready = timers, relay, on_ready
        self._clients: dict[int, ControlClient] = {}
        self._awaited: dict[int, set[str]] = {}
        self._relay_timeouts: dict[int, int] = {}

    def wait(self, number: int, client: ControlClient, *, shared: bool, also: tuple[str, ...] = ()) -> None:
        """Wait for the worker, for the relay if the virtual IP is `shared`, and for those named in `also`."""
        self._clients[number] = client
        self._awaited[number] = {"worker", "relay", *also} if shared else {"worker", *also}
        if shared:
            self._relay_timeouts[number] = self._timers.call_later(RELAY_TIMEOUT, partial(self._on_timeout, number))

    def awaits_relay(self, number: int) -> bool:
        return number in self._relay_timeouts

    def on_attached(self, number: int, role: str) -> None:
        if (awaited := self._awaited.get(number)) is None:
            return  # a restarted process has attached a running program
        awaited.discard(role)
        if role == "relay":
            self._timers.cancel(self._relay_timeouts.pop(number, 0))
        if not awaited and (client := self.forget(number)) is not None:
            self._on_ready(client)

    def forget(self, number: int) -> ControlClient | None:
        """Stop waiting for a program, and return its client."""
        self._awaited.pop(number, None)
        self._timers.cancel(self._relay_timeouts.pop(number, 0))
        return self._clients.pop(number, None)

    def _on_timeout(self, number: int) -> None:
        log.error(
            "the relay (process %d) timed out on program %d, which starts anyway: its UDP and DNS work when the "
            "relay responds; if it does not, kill the relay to restart it",
            self._relay.pid,
            number,
        )
        self.on_attached(number, "relay")
