"""Connections of programs to the outside (`header.egress`): the gateway's real port, and its own connect()."""

from __future__ import annotations

import _socket
import errno
import os
import select
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.gateway import accepting
from appswitch.gateway.context import Context, outward_socket
from appswitch.gateway.destinations import Destinations
from appswitch.gateway.stored_sockets import Kept
from appswitch.gateway.waiting_client import WaitingClient
from appswitch.header import egress, proxy2
from appswitch.header.connection import EPOCH_SIZE, Header, verify
from appswitch.header.refused import Malformed, Stale, Truncated
from appswitch.linux.acceptor import Acceptor
from appswitch.model.address import unpack
from appswitch.model.service import TCP, Place
from appswitch.peer import listening
from appswitch.peer.dialer import LAST_TIMEOUT
from appswitch.peer.header_reader import Inbound
from appswitch.peer.replay_windows import LastingWindows
from appswitch.peer.source_check import check_source
from appswitch.peer.tcp import is_established, is_under_way, reset

#: Seconds for which it is remembered that a destination answered; and of how many.
LATELY, _REMEMBERED = 10.0, 10_000
#: Seconds that a hurried client waits even for a destination that has answered lately: so a near one's refusal is told.
_MOMENT = 0.002

_Address = tuple[str, int]


class Egress:
    """`place`: where other hosts reach it now. `moved` is called when it has changed by itself."""

    def __init__(self, context: Context, kept: Kept, destinations: Destinations, moved: Callable[[], None]) -> None:
        self._context, self._kept, self._destinations, self._moved = context, kept, destinations, moved
        self.place: Place | None = None
        self._key = ""
        self._listener: socket.socket | None = None
        self._windows: LastingWindows | None = None
        self._acceptor: Acceptor | None = None
        #: For hurried clients: until when a destination counts as one that answers.
        self._answered: dict[_Address, float] = {}

    def follow(self) -> None:
        """Have a real port where this host is now."""
        node = self._context.hosts.node
        key = f"egress {node.local} {node.port_range}"
        if self.place is not None and listening.enters_tunnel(node, self.place.address[0]):
            self._move_into_tunnel(key)
        if self._listener is not None and self._windows is not None and (key != self._key or self._windows.full):
            self._stop_accepting()
            self._kept.close(self._key, self._listener)
            self._listener = None
        if self._listener is None and node.host:
            self._open(key)
        self.place = None
        if self._listener is not None and self._windows is not None and node.address:
            self.place = Place((node.address, self._listener.getsockname()[1]), self._windows.epoch)

    def _open(self, key: str) -> None:
        if inherited := self._kept.inherited.pop(key, None):
            self._listener, self._windows = socket.socket(fileno=inherited[0]), LastingWindows(inherited[1])
        elif opened := listening.listen(self._context.hosts.node, socket.AF_INET):
            self._listener, self._windows = opened[0], LastingWindows.begin(os.urandom(EPOCH_SIZE))
            self._kept.keep(key, [self._listener.fileno(), self._windows.fd])
        else:
            return
        self._windows.let_go()
        self._accept(key, self._listener)

    def _accept(self, key: str, listener: socket.socket) -> None:
        self._key, self._listener = key, listener
        listener.listen(accepting.BACKLOG)
        self._acceptor = accepting.new_acceptor(self._context.loop, listener, self._admit)
        self._acceptor.start()

    def _move_into_tunnel(self, key: str) -> None:
        """Both ports take the same headers for a while, so that no connect fails."""
        old_key, old, acceptor, windows = self._key, self._listener, self._acceptor, self._windows
        if not (
            old and acceptor and windows and (opened := listening.listen(self._context.hosts.node, socket.AF_INET))
        ):
            return

        def close() -> None:
            acceptor.stop()
            self._kept.close(old_key, old)

        self._windows = windows.copy()
        self._kept.keep(key, [opened[0].fileno(), self._windows.fd])
        self._windows.let_go()
        self._accept(key, opened[0])
        self._context.loop.call_later(listening.OVERLAP, close)

    def _stop_accepting(self) -> None:
        if self._acceptor is not None:
            self._acceptor.stop()

    def leave(self) -> None:
        """The port stays open for the next gateway."""
        if self._listener is not None:
            self._stop_accepting()
            self._listener.close()

    def _admit(self, sock: _socket.socket, host: str, _port: int) -> None:
        parse = partial(self._parse, host)
        self._context.egress.headers.read(
            Inbound(self._context, sock, parse, lambda said: self._begin(sock, *said), accepting.log_rejection)
        )

    def _parse(self, source: str, data: bytes) -> tuple[int, tuple[Header, bool]]:
        size, ring = proxy2.size(data), self._context.hosts.ring
        if len(data) <= size:
            raise Truncated(size + 1)
        if ring is None or self.place is None or self._windows is None:
            raise Stale("this host is not an egress gateway now")
        said = proxy2.decode(data)
        header = verify(data, ring, egress.row(self.place, said.server, said.server_port), self._windows)
        if self._windows.full:
            self._moved()
        if header.party is None or header.party.outside:
            raise Malformed("a header without a program")
        check_source(self._context.table, source, header.party)
        return size + 1, (header, data[size : size + 1] == egress.HURRIED)

    def _begin(self, client: _socket.socket, header: Header, hurried: bool) -> None:
        assert header.party is not None
        address = unpack(header.server), header.server_port
        known = hurried and time.monotonic() < self._answered.get(address, 0.0)
        if not is_established(client):  # it gave up while it was in the queue
            client.close()
        elif rule := self._destinations.denial(header.party, header.server, header.server_port, TCP):
            _refuse(client, errno.EACCES, rule)
        elif not self._context.egress.has_room():
            _refuse(client, errno.ENOBUFS)
        else:
            try:
                server = outward_socket(address[0], socket.SOCK_STREAM, header.party.uid)
            except OSError as error:
                _refuse(client, error.errno or errno.ENOBUFS)
                return
            _Connect(self._context, client, server, partial(self._remember, address)).begin(address, hurried, known)

    def _remember(self, address: _Address, code: int) -> None:
        self._answered.pop(address, None)
        if len(self._answered) >= _REMEMBERED:
            self._answered.clear()
        if not code:
            self._answered[address] = time.monotonic() + LATELY


class _Connect:
    """One connect() to the outside. `fared` is told its errno, unless the client gives up first."""

    def __init__(
        self, context: Context, client: _socket.socket, server: socket.socket, fared: Callable[[int], None]
    ) -> None:
        self._context, self._client, self._server, self._fared = context, client, server, fared
        self._timer, self._promised = 0, False
        self._waiting: WaitingClient | None = None

    def begin(self, address: _Address, hurried: bool, answered_lately: bool) -> None:
        loop = self._context.loop
        self._context.egress.dialing += 1
        self._client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        code = self._server.connect_ex(address)
        if code != errno.EINPROGRESS:
            self._done(code)
        elif not is_under_way(self._server):
            self._look(0)
        else:
            _tell(self._client, egress.HEARD)
            loop.watch(self._server.fileno(), select.EPOLLOUT, self._look)
            self._waiting = WaitingClient(loop, self._client, self._abort, may_half_close=False)
            if answered_lately:
                self._timer = loop.call_later(_MOMENT, self._promise)
            elif hurried:
                self._timer = loop.call_later(egress.HURRIED_WAIT, lambda: self._done(errno.ETIMEDOUT))

    def _promise(self) -> None:
        """Report success early. The program then has the socket, and its FIN may be a half-close."""
        assert self._waiting is not None
        loop = self._context.loop
        self._promised = True
        _tell(self._client, 0)
        self._waiting.stop()
        self._waiting = WaitingClient(loop, self._client, self._abort, may_half_close=True)
        self._timer = loop.call_later(LAST_TIMEOUT, lambda: self._done(errno.ETIMEDOUT))

    def _look(self, _events: int) -> None:
        if not is_under_way(self._server):
            self._done(self._server.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))

    def _stop_waiting(self) -> None:
        context = self._context
        context.egress.dialing -= 1
        context.loop.cancel(self._timer)
        context.loop.forget(self._server.fileno())
        if self._waiting is not None:
            self._waiting.stop()

    def _abort(self) -> None:
        self._stop_waiting()
        reset(self._server)
        reset(self._client)

    def _done(self, code: int) -> None:
        context = self._context
        self._stop_waiting()
        self._fared(code)
        if code:
            context.counters.add("gateway_refused")
            self._server.close()
            if self._promised:
                reset(self._client)
            else:
                _refuse(self._client, code)
            return
        if not self._promised:
            _tell(self._client, 0)
        context.counters.add("gateway_out")
        context.egress.splices.join(self._client, self._server)


def _tell(client: _socket.socket, code: int, rule: str = "") -> None:
    with suppress(OSError):  # it has gone, which the next use of it shows
        client.send(egress.reply(code, rule), socket.MSG_DONTWAIT)


def _refuse(client: _socket.socket, code: int, rule: str = "") -> None:
    _tell(client, code, rule)
    client.close()
