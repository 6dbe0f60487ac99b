"""Keeps the machine's port of a URL open while its part is down, so that a browser is told why instead of refused.

The first worker accepts at these *idle* ports. Any program that wants one gets it. They are not stored, because the
workers end with the supervisor, and the next one opens them again.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from appswitch.control.channel import messages
from appswitch.model.apps.opening import Opening
from appswitch.model.identity import Refusal
from appswitch.model.options.exposure import PublishedSocket
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.workers.worker_barrier import WorkerBarrier
from appswitch.trap.events import NOBODY

log = logging.getLogger("appswitch.supervisor")


class IdlePorts:
    """`update_soon` asks for a call of `update` in a later turn of the loop."""

    def __init__(self, context: SupervisorContext, barrier: WorkerBarrier, update_soon: Callable[[], None]) -> None:
        self._context = context
        self._barrier = barrier
        self._update_soon = update_soon
        #: The wrappers of each port's sockets.
        self._sockets: dict[int, dict[PublishedSocket, int]] = {}
        #: These are not tried again, or a port would be taken from a server of the machine while that restarts.
        self._unavailable: set[int] = set()

    def update(self, users: Mapping[int, int]) -> None:
        """Bind those of these ports that no program has or is about to get. `users` maps each to the one who asks."""
        entries = self._context.registry.entries.values() if users else ()
        taken = [place for entry in entries for place in _places_of(entry) if place.host_port in users]
        wanted = {port for port in users if not _overlap(Opening(port, port).places(), taken)}
        self._unavailable &= wanted
        for port in self._sockets.keys() - wanted:
            self._close(port)
        for port in wanted - self._sockets.keys() - self._unavailable:
            self._open(port, users[port])

    def give_up(self, places: Iterable[PublishedSocket]) -> None:
        """Free these places for a program. They are bound again if it does not take them."""
        for place in places:
            if _overlap([place], self._sockets.get(place.host_port, ())):
                self._close(place.host_port)
                self._update_soon()

    def on_worker_start(self, worker: Child) -> None:
        if worker is not self._context.roles.workers[0]:
            return
        for sockets in self._sockets.values():
            self._send(sockets)
        if self._unavailable:  # the previous supervisor's worker may have had them
            self._unavailable.clear()
            self._update_soon()

    def _open(self, port: int, uid: int) -> None:
        try:
            self._sockets[port] = published_ports.bind_all(Opening(port, port).places(), uid)
        except Refusal as refusal:
            log.debug("port %d is not held for a part that is down: %s", port, refusal)
            self._unavailable.add(port)
        else:
            self._send(self._sockets[port])

    def _send(self, sockets: Mapping[PublishedSocket, int]) -> None:
        message = messages.OpenIdlePort(list(sockets), list(sockets.values()))
        self._context.children.send(self._context.roles.workers[0], message)

    def _close(self, port: int) -> None:
        """Free a port at once. Its descriptors stay open for as long as a queued message may name them."""
        context, sockets = self._context, self._sockets.pop(port)
        context.children.send(context.roles.workers[0], messages.ClosePorts(NOBODY, list(sockets)))
        for fd in sockets.values():
            published_ports.shut_down(fd)
        self._barrier.wait(partial(context.loop.close_later, list(sockets.values())))


def _places_of(entry: ProgramEntry) -> list[PublishedSocket]:
    if entry.attached:
        return entry.places
    return [place for item in entry.declared_ports for place in item.places()]


def _overlap(some: Iterable[PublishedSocket], others: Iterable[PublishedSocket]) -> bool:
    return any(place.overlaps(other) for place in some for other in others)
