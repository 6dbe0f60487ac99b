"""A worker's client for the relay, the process that carries UDP: reports ports, and asks about remote listeners.

Nothing here blocks or fails. If the relay or other hosts are down, no answer comes, and the caller's timeout applies.
"""

import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress

from appswitch.model.address import ANY
from appswitch.model.cluster import relay_messages
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.cluster.relay_messages import (
    ID_SIZE,
    Bound,
    ContainerBound,
    DontFragment,
    Message,
    RelayAnswer,
    WhoLacks,
    WhoListens,
    WithdrawLeases,
)
from appswitch.model.service import Service
from appswitch.trap.events import Events
from appswitch.util.limits.bounded_dict import BoundedDict

#: The limit on a worker's unanswered questions. Beyond it, a call waits briefly, and the service table decides.
_MAX_UNANSWERED = 1024

AnswerCallback = Callable[[bool], None]


class RelayClient:
    """Sends requests to the relay. The current directory must be the run directory."""

    def __init__(self, events: Events) -> None:
        self._events = events
        self._socket: socket.socket | None = None
        self._callbacks = BoundedDict[bytes, AnswerCallback](_MAX_UNANSWERED)

    def ask(self, destination: bytes, port: int, on_answer: AnswerCallback, own_address: bytes = ANY) -> None:
        """Ask whether any host has a listener at this address (`WhoListens`). `on_answer` may never be called."""
        self._send(WhoListens(destination, port, self._expect(on_answer), own_address))

    def ask_who_lacks(self, row: Service, on_answer: AnswerCallback) -> None:
        """Ask whether a host of the listener's virtual IP lacks its row. `on_answer` may never be called."""
        self._send(WhoLacks(row.vip, row.port, row.instance, self._expect(on_answer)))

    def withdraw_leases(self, port: ServicePort, on_answer: AnswerCallback) -> None:
        """Have other hosts' refusal leases for a port withdrawn. `on_answer` may never be called."""
        self._send(WithdrawLeases(*port, self._expect(on_answer)))

    def udp_bound(self, program: int, cookie: int) -> None:
        """Ask the relay to rescan the program's UDP sockets."""
        self._send(Bound(program, cookie))

    def dont_fragment(self, program: int, cookie: int, option: int, is_set: bool) -> None:
        """Tell the relay whether an option of a UDP socket forbids fragments."""
        self._send(DontFragment(program, cookie, option, is_set))

    def open_port(
        self, program: int, cookie: int, name: tuple[bytes, int], dual: bool, on_answer: AnswerCallback
    ) -> bool:
        """Like `udp_bound`, and call `on_answer` when a container's port is open. Return whether it was sent."""
        return self._send(ContainerBound(program, cookie, *name, dual, self._expect(on_answer)))

    def _expect(self, on_answer: AnswerCallback) -> bytes:
        """Register a callback, and return the id of its request."""
        request_id = os.urandom(ID_SIZE)
        self._callbacks[request_id] = on_answer
        return request_id

    def _send(self, message: Message) -> bool:
        with suppress(OSError):  # the relay is down or busy, or no descriptor is available
            if self._socket is None:
                self._socket = self._open()
            self._socket.sendto(relay_messages.encode(message), socket.MSG_NOSIGNAL, relay_messages.SOCKET)
            return True
        return False

    def _open(self) -> socket.socket:
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            sock.bind("")  # answers need an address, so autobind an abstract one (unix(7))
            self._events.watch(sock.fileno(), self._on_answer)
            on_failure.pop_all()
        return sock

    def _on_answer(self, _events: int) -> None:
        assert self._socket is not None
        with suppress(OSError):
            for _ in range(_MAX_UNANSWERED):
                answer = relay_messages.decode(self._socket.recv(relay_messages.RECEIVE_SIZE))
                if isinstance(answer, RelayAnswer) and (on_answer := self._callbacks.pop(answer.number, None)):
                    on_answer(answer.yes)
