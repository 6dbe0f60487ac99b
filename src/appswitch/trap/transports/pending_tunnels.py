"""Passes a tunnel that the proxy is still opening to the program's next connect for the same name and port.

Node.js gives each address of a name 250 ms, then closes its socket and tries the next. All lead to the same CONNECT.
A connect to an address that has had the tunnel before is a retry, and gets a new one, because the old may be stuck.
"""

import _socket
from dataclasses import dataclass
from itertools import islice

from appswitch.linux.events.timers import Timers
from appswitch.linux.sockets import tcp
from appswitch.peer.header.http_connect import ResponseReader
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports.detached import DetachedConnect

#: Seconds for which an abandoned tunnel waits for the next connect.
LIFETIME = 1.0
#: The abandoned tunnels that a worker keeps. Beyond this, the oldest is reset, and its next connect opens another.
MAX_ABANDONED = 256
#: A new connect checks this many of the oldest connects and of the newest for whether the program has closed them.
_CHECKED_CONNECTS = 4

#: A program, its proxy's address, and the name and port in the request.
Target = tuple[TrappedProgram, bytes, str, int]


@dataclass(eq=False, slots=True)
class AbandonedTunnel:
    """A connection to the proxy on which none of the program's data has been sent."""

    target: Target
    connect: DetachedConnect
    sock: _socket.socket
    response: ResponseReader | None  # None until the request is sent
    destinations: set[bytes]  # the addresses for which the program has had it

    def suits(self, connect: DetachedConnect) -> bool:
        return connect.end.peer[0] not in self.destinations and connect.end.options == self.connect.end.options


class PendingTunnels:
    """A worker's connects that wait for a proxy, and the tunnels that such connects have abandoned."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._waiting: dict[Target, dict[DetachedConnect, None]] = {}
        #: The timer of each.
        self._abandoned: dict[AbandonedTunnel, int] = {}

    def add(self, target: Target, connect: DetachedConnect) -> None:
        self._waiting.setdefault(target, {})[connect] = None

    def discard(self, target: Target, connect: DetachedConnect) -> None:
        connects = self._waiting.get(target, {})
        connects.pop(connect, None)
        if not connects:
            self._waiting.pop(target, None)

    def keep(self, tunnel: AbandonedTunnel) -> None:
        """Take ownership of a tunnel, and reset it unless a connect takes it soon."""
        if len(self._abandoned) >= MAX_ABANDONED:
            self._reset(next(iter(self._abandoned)))
        self._abandoned[tunnel] = self._timers.call_later(LIFETIME, lambda: self._reset(tunnel))

    def take(self, target: Target, connect: DetachedConnect) -> AbandonedTunnel | None:
        """Return a tunnel with which a new connect can continue, or None."""
        waiting = self._waiting.get(target, {})
        for earlier in {*islice(waiting, _CHECKED_CONNECTS), *islice(reversed(waiting), _CHECKED_CONNECTS)}:
            if earlier.end.peer != connect.end.peer:
                earlier.is_still_wanted()  # close() is not trapped, so this is what leads to `keep`
        for tunnel in self._abandoned:
            if tunnel.target == target and tunnel.suits(connect):
                self._timers.cancel(self._abandoned.pop(tunnel))
                return tunnel
        return None

    def _reset(self, tunnel: AbandonedTunnel) -> None:
        self._timers.cancel(self._abandoned.pop(tunnel))
        tcp.reset(tunnel.sock)  # so that the proxy stops connecting
