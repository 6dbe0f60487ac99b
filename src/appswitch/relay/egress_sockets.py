"""The host's own UDP sockets for what programs send to addresses outside the table: one for each socket of theirs.

Whoever a program talks with from one socket sees one address and port, as without AppSwitch and behind the better
translators (RFC 4787, 4.1): a TFTP server that answers from another port is answered from the one that it knows.
"""

from __future__ import annotations

import errno
import os
import select
import socket
import struct
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any

from appswitch.linux.event_loop import EventLoop
from appswitch.linux.sockopt import IP_RECVERR, IPV6_RECVERR
from appswitch.linux.timers import Timer
from appswitch.relay.program import Program

#: Seconds of silence after which it is asked whether the program's socket is still there; sockets of one program.
SILENCE, SHARE = 180.0, 256
_AT_ONCE = 64
_LARGEST = 65535
#: Errors that say that nobody is there, or that the network does not lead there.
_NOBODY = (errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EACCES, errno.EPERM)
#: What IP_RECVERR and IPV6_RECVERR give: errno, where it is from, type, code (struct sock_extended_err).
_ERROR = struct.Struct("=IBBB")
#: ICMP's and ICMPv6's "unreachable", and codes that are not final: a connected socket is not told of these, either.
_UNREACHABLE = {2: (3, (0, 1, 4, 5, 11, 12)), 3: (1, (0, 2, 3))}

#: Where a datagram goes or comes from, as sendto() takes it.
Address = tuple[str, int]


class EgressSocket:
    """What one socket of a program's, at this (packed) address and port, is for the host's network.

    `peers`: whom it talks with, by host and port, and what the caller wants to know of that; `used`: when last.
    """

    __slots__ = ("peers", "port", "program", "sock", "source", "tos", "used")

    def __init__(self, sock: socket.socket, program: Program, source: bytes, port: int) -> None:
        self.sock, self.program, self.source, self.port = sock, program, source, port
        self.peers: defaultdict[str, dict[int, Any]] = defaultdict(dict)
        self.used = time.monotonic()
        self.tos = 0


class EgressSockets:
    """All of them."""

    def __init__(
        self,
        loop: EventLoop,
        heard: Callable[[EgressSocket, Address, bytes | None, int], None],
        is_open: Callable[[EgressSocket], bool],
        silent: Callable[[EgressSocket], None],
    ) -> None:
        """`heard` is given what comes in, from anybody; None: that address cannot be reached, and why by the errno.

        `is_open`: whether the program still has the socket. `silent` is to close one: it has not, or it has too many.
        """
        self._loop, self._heard, self._is_open, self._silent = loop, heard, is_open, silent
        #: Each with its idle timer. Packets only update `used`, which the timer reads when it fires.
        self._open: dict[EgressSocket, Timer] = {}
        self._of: defaultdict[int, dict[tuple[bytes, int], EgressSocket]] = defaultdict(dict)

    def __len__(self) -> int:
        return len(self._open)

    def get(self, program: Program, source: bytes, port: int) -> EgressSocket:
        """The program's socket at this address and port; made as its user's for the host's rules. OSError."""
        own = self._of[program.id]
        if (source, port) in own:
            return own[source, port]
        if len(own) >= SHARE:
            self._make_room(program.id)
        assert program.identity is not None
        with program.outer_network():
            sock = _socket(len(source) == 4, program.identity.uid)
        if program.sandbox:
            with suppress(OSError):  # peers see the container's own port, unless the engine's namespace uses it
                sock.bind(("", port))
        outlet = self._of[program.id][source, port] = EgressSocket(sock, program, source, port)
        self._open[outlet] = Timer(self._loop, partial(self._check_idle, outlet))
        self._open[outlet].start(SILENCE)
        self._loop.watch(sock.fileno(), select.EPOLLIN, lambda events: self._ready(outlet, events))
        return outlet

    def _make_room(self, owner: int) -> None:
        """Close an eighth: those whose sockets the program has closed, and then the longest silent ones."""
        silent = sorted(self._of[owner].values(), key=lambda outlet: outlet.used)
        closed = islice((outlet for outlet in silent if not self._is_open(outlet)), SHARE // 8)
        for outlet in list(dict.fromkeys([*closed, *silent]))[: SHARE // 8]:
            self._silent(outlet)

    def send(self, outlet: EgressSocket, to: Address, payload: bytes, tos: int, now: float) -> int:
        """Send; an errno when the address cannot be reached, or the datagram is too long, else 0."""
        outlet.used = now
        try:
            if tos != outlet.tos:
                outlet.tos = tos
                if outlet.sock.family == socket.AF_INET:
                    outlet.sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, tos)
                else:
                    outlet.sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, tos)
            try:
                outlet.sock.sendto(payload, to)
            except BlockingIOError:
                return 0
            except OSError:  # it may be about another address, to which something was sent before
                self._errors(outlet)
                outlet.sock.sendto(payload, to)
        except OSError as error:
            # What a full queue loses is lost without a word, as anywhere.
            return error.errno if error.errno in (*_NOBODY, errno.EMSGSIZE) else 0
        return 0

    def _ready(self, outlet: EgressSocket, events: int) -> None:
        if events & select.EPOLLERR:
            self._errors(outlet)
        for _ in range(_AT_ONCE):
            if outlet.sock.fileno() < 0:
                return
            try:
                data, address = outlet.sock.recvfrom(_LARGEST)
            except BlockingIOError:
                return
            except OSError:
                self._errors(outlet)
                continue
            self._heard(outlet, address[:2], data, 0)

    def _errors(self, outlet: EgressSocket) -> None:
        """Take what the host's network has said of datagrams that were sent."""
        for _ in range(_AT_ONCE):
            try:
                _, ancillary, _, address = outlet.sock.recvmsg(0, 512, socket.MSG_ERRQUEUE)
            except (OSError, ValueError):  # nothing more, or closed meanwhile
                return
            for _, _, data in ancillary:
                code, origin, kind, detail = _ERROR.unpack_from(data)
                unreachable, passing = _UNREACHABLE.get(origin, (-1, ()))
                if kind == unreachable and detail not in passing:
                    self._heard(outlet, address[:2], None, code)

    def close(self, outlet: EgressSocket) -> None:
        """It is over; may be called again."""
        if (timer := self._open.pop(outlet, None)) is not None:
            timer.cancel()
            own = self._of[outlet.program.id]
            del own[outlet.source, outlet.port]
            if not own:
                del self._of[outlet.program.id]
            with suppress(OSError, ValueError):
                self._loop.forget(outlet.sock.fileno())
            outlet.sock.close()

    def all(self) -> list[EgressSocket]:
        """Those that are open."""
        return list(self._open)

    def _check_idle(self, outlet: EgressSocket) -> None:
        """Close the socket if it has been idle for `SILENCE` and the program has closed its own."""
        remaining = outlet.used + SILENCE - self._loop.now()
        self._open[outlet].start(remaining if remaining > 0 else SILENCE)
        if remaining <= 0 and not self._is_open(outlet):
            self._silent(outlet)


def _socket(v4: bool, uid: int) -> socket.socket:
    family = socket.AF_INET if v4 else socket.AF_INET6
    made = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        if uid != os.geteuid():
            os.fchown(made.fileno(), uid, -1)
        if v4:
            made.setsockopt(socket.IPPROTO_IP, IP_RECVERR, 1)
        else:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            made.setsockopt(socket.IPPROTO_IPV6, IPV6_RECVERR, 1)
    except BaseException:
        made.close()
        raise
    return made
