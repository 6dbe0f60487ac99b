"""Programs that are about to begin: each waits until those who serve it have taken it.

These are its worker and, where others have its virtual IP, the relay: they are to reach each other by UDP at once. A
relay that hangs holds no program up for long; one that is alone with its virtual IP does not wait for it either.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from appswitch.linux.timers import Timers
from appswitch.switch.supervisor.child import Child
from appswitch.switch.supervisor.control import Client

log = logging.getLogger("appswitch.supervisor")

#: Seconds that the relay has to take a program: some milliseconds are usual.
RELAY_PATIENCE = 1.0


class StartingPrograms:
    """`begin` is called with the client of a program that all have taken."""

    def __init__(self, timers: Timers, relay: Child, begin: Callable[[Client], None]) -> None:
        self._timers, self._relay, self._begin = timers, relay, begin
        self._clients: dict[int, Client] = {}
        self._awaited: dict[int, set[str]] = {}
        self._relay_timeouts: dict[int, int] = {}

    def wait(self, number: int, client: Client, *, shared: bool, also: tuple[str, ...] = ()) -> None:
        """A program is about to be told of; `shared`: others have its virtual IP. `also`: others that must take it."""
        self._clients[number] = client
        self._awaited[number] = {"worker", "relay", *also} if shared else {"worker", *also}
        if shared:
            self._relay_timeouts[number] = self._timers.call_later(RELAY_PATIENCE, partial(self._on_timeout, number))

    def awaits_relay(self, number: int) -> bool:
        return number in self._relay_timeouts

    def taken(self, number: int, by: str) -> None:
        """Its worker, its tracer or the relay has taken a program, which begins when all have."""
        awaited = self._awaited.get(number)
        if awaited is None:
            return  # a process that was started again has told of one that runs
        awaited.discard(by)
        if by == "relay":
            self._timers.cancel(self._relay_timeouts.pop(number, 0))
        if not awaited and (client := self.forget(number)) is not None:
            self._begin(client)

    def forget(self, number: int) -> Client | None:
        """Nobody waits for this program any more; who did."""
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
        self.taken(number, "relay")
