"""A worker's side of `model.relay_messages`: it tells the relay of UDP ports, and asks it about other hosts' listeners.

Nothing here waits or fails. Without an answer (no relay, other hosts silent) the caller's own time-out decides.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress

from appswitch.model import relay_messages
from appswitch.model.relay_messages import NUMBER, Answer, Bound, Message, WhoListens, WillBind
from appswitch.trap.events import Events

#: Questions without an answer that are remembered.
_MOST = 1024

Heard = Callable[[bool], None]


class RelayClient:
    """The current directory must be the run directory."""

    def __init__(self, events: Events) -> None:
        self._events = events
        self._socket: socket.socket | None = None
        self._heard: dict[bytes, Heard] = {}

    def ask(self, destination: bytes, port: int, heard: Heard) -> None:
        """Have `heard` called with whether any host has a listener there; or never."""
        self._send(WhoListens(destination, port, self._expect(heard)))

    def announce(self, program: int, port: int, heard: Heard) -> None:
        """Tell the relay of a bind(2) of UDP that is about to be made; `heard` is called when it is ready, or never."""
        self._send(WillBind(program, port, self._expect(heard)))

    def udp_bound(self, program: int, cookie: int, announced: int = 0) -> None:
        """Have the relay look what the program has bound; `announced`: the port, if `announce` told of it."""
        self._send(Bound(program, cookie, announced))

    def _expect(self, heard: Heard) -> bytes:
        """The number for a new question."""
        if len(self._heard) >= _MOST:
            del self._heard[next(iter(self._heard))]
        number = os.urandom(NUMBER)
        self._heard[number] = heard
        return number

    def _send(self, message: Message) -> None:
        with suppress(OSError):  # no relay, a busy one, or no descriptor left
            if self._socket is None:
                self._socket = self._open()
            self._socket.sendto(relay_messages.encode(message), socket.MSG_NOSIGNAL, relay_messages.SOCKET)

    def _open(self) -> socket.socket:
        with ExitStack() as on_failure:
            sock = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            sock.bind("")  # for answers: an abstract name that the kernel chooses (unix(7), autobind)
            self._events.watch(sock.fileno(), self._on_answer)
            on_failure.pop_all()
        return sock

    def _on_answer(self, _events: int) -> None:
        assert self._socket is not None
        with suppress(OSError):
            for _ in range(_MOST):
                answer = relay_messages.decode(self._socket.recv(relay_messages.BUFFER))
                if isinstance(answer, Answer) and (heard := self._heard.pop(answer.number, None)) is not None:
                    heard(answer.yes)
