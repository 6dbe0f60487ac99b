"""The dialer (`peer.dialer`) on a program's socket, for instances on other hosts.

All of it happens on one socket of the host's network, so that a program which has that socket already need not be
told; it may be a blocking one, for nothing here waits. The caller's header goes out with the SYN (RFC 7413's interface,
without its cookie), so that it costs no round trip; where it cannot, it goes out before anything of the program's.
"""

from __future__ import annotations

import _socket
import errno
import fcntl
import os
import socket
from collections.abc import Callable, Sequence
from socket import AF_INET6
from typing import Final

from appswitch.model.identity import Tags
from appswitch.model.policy.party import Party
from appswitch.model.service import Service
from appswitch.peer import tcp
from appswitch.peer.dialer import CONNECT_TIMEOUT, Dialer, State
from appswitch.peer.hosts import Hosts
from appswitch.table.counters import Counters
from appswitch.trap.events import Events
from appswitch.trap.handshakes import Handshakes
from appswitch.trap.waiting_calls import WaitingCall

#: So often a connect() that nobody waits for is looked at before it is forgotten.
_LOOKS = 20

Address = tuple[bytes, int]


def host_family(family: int, rows: Sequence[Service]) -> int:
    """What the host's socket is to be: of the program's family unless an instance can only be reached otherwise."""
    return AF_INET6 if any(":" in row.real[0] for row in rows) else family


class RemoteConnect(Dialer):
    """One connect(): `client` and `server` are the virtual addresses, `rows` the instances in their order."""

    #: Borrowed for the duration of a call: a lasting copy would keep the socket open after the program closes it.
    _sock: _socket.socket

    def __init__(
        self,
        hosts: Hosts,
        counters: Counters,
        family: int,
        rows: Sequence[Service],
        client: Address,
        server: Address,
        tags: Tags,
        party: Party | None = None,
    ) -> None:
        super().__init__(hosts, filter(hosts.reaches, rows))
        self._counters = counters
        self._client, self.target, self._tags, self._party = client, server, tags, party
        self.family = host_family(family, rows)
        #: The program has the socket: whatever goes out next may be its own.
        self.given = False
        #: SO_ERROR has reported success while the next instance was still being tried.
        self.promised = False
        #: The socket was made non-blocking here.
        self.set_nonblocking = False
        self.waiting: WaitingCall | None = None
        #: The part of the header that must go out before anything else does.
        self.unsent = b""
        self._early = False

    def is_free(self) -> bool:
        """Does no call wait for it? One that was cancelled waits no more."""
        return self.waiting is None or not self.waiting.is_made()

    def to_be_looked_at(self) -> bool:
        """Is it worth knowing how this fares, though nobody waits for it?"""
        return self._early and self._hosts.peer(self.row.real[0]).to_be_looked_at(self.began)

    def start(self, sock: _socket.socket) -> State:
        self._sock = sock
        return self.next()

    def take_over(self, unsent: bytes) -> None:
        """The compiled core has begun with the first instance: the SYN took the header, but for this rest."""
        self._begin(self._rows.pop(0))
        self._early, self.unsent = True, unsent

    def resume(self, row: Service, began: float) -> None:
        """The compiled core has sent the whole header to this instance, and given the program the socket."""
        self._rows = [other for other in self._rows if other is not row]
        self._begin(row)
        self.began, self._early, self.given = began, True, True

    def look(self, sock: _socket.socket) -> int | None:
        """Poll. Returns 0 when connected, the errno when all instances have failed, and None in between."""
        self._sock = sock
        state = self.poll()
        return None if state is State.CONNECTING else self.code if state is State.FAILED else 0

    def established(self, sock: _socket.socket) -> None:
        """The caller found it connected. Raises OSError if it no longer is, and does not fail over."""
        self._complete_header(sock)
        self._connected()

    def _is_eligible(self, row: Service) -> bool:
        return self._hosts.reaches(row)  # the cluster may have been left meanwhile

    def _open(self) -> bool:
        if self.attempts > 1:
            self._counters.add("passed_over")
        sock, real = self._sock, self.row.real
        self.unsent = self._hosts.header(self.row, self._client, self.target, self._tags, self._party)
        self._early = self.given or self._hosts.peer(real[0]).takes_early_data(self.began)
        if self._early:
            try:
                self.unsent = tcp.fast_open(sock, real, self.unsent)
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP or self.given:
                    raise
                self._early = False  # net.ipv4.tcp_fastopen lacks its bit 0
        if not self._early:
            fcntl.fcntl(sock.fileno(), fcntl.F_SETFL, os.O_NONBLOCK)
            self.set_nonblocking = True
            tcp.connect(sock, real)
        return self._is_ready()

    def _is_ready(self) -> bool:
        if connected := tcp.is_connected(self._sock):
            self._complete_header(self._sock)
        return connected

    def _complete_header(self, sock: _socket.socket) -> None:
        rest, self.unsent = self.unsent, b""
        if rest:
            tcp.send_header(sock, rest)
        if self._early:
            now = self._clock()
            # One retransmission is normal: most servers do not take the data from the SYN.
            lost = now - self.began > CONNECT_TIMEOUT / 2 and tcp.retransmissions(sock) > 1
            if self._hosts.peer(self.row.real[0]).early_data_sent(self.began, now, lost=lost):
                self._counters.add("early_data_lost")

    def _abort(self, error: OSError) -> None:
        tcp.disconnect(self._sock)


class RemoteConnects:
    """Those on sockets that programs have, by the socket's cookie, as long as there is something to do about them.

    Looked at now and then, so that a silent instance is passed over even when no call waits. What has failed is left
    as it is until the program asks.
    """

    def __init__(self, events: Events, handshakes: Handshakes) -> None:
        self._events, self._handshakes = events, handshakes
        self._by_cookie: Final[dict[int, tuple[RemoteConnect, Callable[[], int]]]] = {}

    def __bool__(self) -> bool:
        return bool(self._by_cookie or self._handshakes.by_cookie)

    def get(self, cookie: int) -> RemoteConnect | None:
        self._handshakes.escalate(cookie)
        found = self._by_cookie.get(cookie)
        return None if found is None else found[0]

    def add(self, cookie: int, trial: RemoteConnect, copy: Callable[[], int]) -> None:
        """`copy` gives a descriptor of the program's socket, -1 when the program has it no more."""
        self._by_cookie[cookie] = trial, copy
        self._events.call_at(trial.began + CONNECT_TIMEOUT, lambda: self._look(cookie, trial, _LOOKS))

    def forget(self, cookie: int) -> None:
        self._by_cookie.pop(cookie, None)

    def _look_later(self, cookie: int, trial: RemoteConnect, looks: int) -> None:
        self._events.call_later(CONNECT_TIMEOUT, lambda: self._look(cookie, trial, looks))

    def _look(self, cookie: int, trial: RemoteConnect, looks: int) -> None:
        if self.get(cookie) is not trial:
            return
        if not trial.is_free():
            self._look_later(cookie, trial, looks)
            return
        fd = self._by_cookie[cookie][1]()
        done = fd < 0 or looks == 0
        if fd >= 0:
            sock = _socket.socket(trial.family, socket.SOCK_STREAM, 0, fd)
            try:
                if not tcp.has_failed(sock):
                    outcome = trial.look(sock)
                    # one that is being tried after another's failure: the program may have heard of that, and ask
                    done = done or outcome == 0 or (outcome is None and not trial.more and trial.attempts == 1)
            finally:
                sock.close()
        if done:
            self.forget(cookie)
        else:
            self._look_later(cookie, trial, looks - 1)
