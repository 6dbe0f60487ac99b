"""Which UDP ports programs have bound, as rows of the service table: for other hosts, `services` and DNS.

Programs of this host are asked whenever a conversation begins (`datagrams`), so that nothing depends on the rows being
up to date. A worker tells of each bind(2), at `udp.sock`; the kernel of each socket that is destroyed. What is bound
is then read anew: there is no timer, but for a program that changes so much that it must wait its turn, and for what
was lost or has failed (`loopback`).
"""

from __future__ import annotations

import logging
import os
import select
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial

from appswitch.linux.event_loop import EventLoop
from appswitch.linux.udp_diag import UdpSocket
from appswitch.model import relay_messages
from appswitch.model.address import MAPPED, is_loopback
from appswitch.model.relay_messages import Bound, RelayAnswer, WhoListens, WillBind
from appswitch.model.service import UDP, Service, instance_number
from appswitch.relay.host_socket import PeerRelays
from appswitch.relay.loopback import Loopback
from appswitch.relay.loopback_rules import Socket
from appswitch.relay.program import Program
from appswitch.table.store import Table

#: Rows of one program.
MOST = 256
#: Reading may take this part of the time.
_SHARE = 0.05
#: Messages of workers that are read before others have their turn.
_BATCH = 200
_EPHEMERAL = range(32768, 61000)  # ip_local_port_range: chosen by the kernel, unless bind(2) named one of them

log = logging.getLogger("appswitch.relay")


class BoundPorts:
    """`closed` is told of a program and a port that nobody has bound any more.

    `asked` is given workers' questions about listeners (`who_listens`), which come the same way, and what answers them.
    `served` is told of a program and all ports that it serves beyond its loopback.
    """

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        run_dir: str,
        hosts: PeerRelays,
        sharing: Loopback,
        closed: Callable[[Program, int], None],
        asked: Callable[[WhoListens, Callable[[RelayAnswer], None]], None] = lambda question, answer: None,
        served: Callable[[Program, list[int]], None] = lambda program, ports: None,
    ) -> None:
        self._served = served
        self._asked, self._loopback = asked, sharing
        sharing.on_stale = self._look
        self._loop, self._table, self._hosts, self._closed = loop, table, hosts, closed
        #: Programs with the cookies of sockets that they bound to a port of their choice.
        self._named: dict[Program, set[int]] = {}
        self._by_id: dict[int, Program] = {}
        self._watched: set[Program] = set()
        #: The timer of each program's pending read, and the earliest time for its next one.
        self._due: dict[Program, int] = {}
        self._not_before: dict[Program, float] = {}
        self._path = os.path.join(run_dir, relay_messages.SOCKET)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        with suppress(FileNotFoundError):
            os.unlink(self._path)
        self._socket.bind(self._path)
        loop.watch(self._socket.fileno(), select.EPOLLIN, self._on_message)

    def attach(self, program: Program) -> None:
        """A program has come; it may have been there before this process."""
        if program.diag is not None and program.identity is not None:
            self._named[program] = {row.cookie for row in self._table.services(program.id, UDP)}
            self._by_id[program.id] = program
            self._look(program)

    def _look(self, program: Program, by_number: Collection[int] = ()) -> None:
        self._read(program, by_number)
        # What one has bound that was alone until now may not have been looked at; it did not wait for that.
        other = self._loopback.only_other(program)
        if other in self._due:
            self._read(other)

    def detach(self, program: Program) -> None:
        """It has ended; the supervisor strikes its rows out. Before its sockets are closed."""
        if self._named.pop(program, None) is not None:
            del self._by_id[program.id]
            self._loop.cancel(self._due.pop(program, 0))
            self._not_before.pop(program, None)
            if program in self._watched:
                self._watched.discard(program)
                assert program.diag is not None
                self._loop.forget(program.diag.socket.fileno())

    def place(self) -> None:
        """Where other hosts reach this one has changed: every row tells of it."""
        for program in self._named:
            self._read(program)

    def renew(self, program: Program) -> None:
        """It has other tags."""
        if program in self._named:
            self._read(program)

    def catch_up(self, program: Program) -> None:
        """Take note of its latest bind(2) now."""
        self._on_message(0)
        if program in self._due:
            self._read(program)

    def close(self) -> None:
        """Take no more messages; the rows stay, for the relay after this one."""
        self._loop.forget(self._socket.fileno())
        self._socket.close()

    def _on_message(self, _events: int) -> None:
        for _ in range(_BATCH):
            try:
                datagram, worker = self._socket.recvfrom(relay_messages.RECEIVE_SIZE)
            except OSError:
                return
            match relay_messages.decode(datagram):
                case WhoListens() as question:
                    self._asked(question, partial(self._answer, worker))
                case WillBind() as told:
                    if (program := self._by_id.get(told.program)) is not None:
                        self._loopback.announce(program, told.port)
                    self._answer(worker, RelayAnswer(told.number, True))
                case Bound() as bound if (program := self._by_id.get(bound.program)) is not None:
                    if bound.announced:
                        self._loopback.over(program, bound.announced)
                    self._named[program].add(bound.cookie)
                    self._changed(program)

    def _answer(self, worker: str | bytes, answer: RelayAnswer) -> None:
        with suppress(OSError):  # it has ended
            self._socket.sendto(relay_messages.encode(answer), socket.MSG_DONTWAIT, worker)

    def _changed(self, program: Program, _events: int = 0) -> None:
        """Read at the end of this turn, or later: whoever binds and closes without end must not keep others waiting."""
        if program in self._due:
            return
        self._due[program] = self._loop.call_at(self._not_before.get(program, 0.0), partial(self._read, program))
        if program in self._watched and program.diag is not None:
            self._loop.change(program.diag.socket.fileno(), 0)

    def _read(self, program: Program, by_number: Collection[int] = ()) -> None:
        """`by_number`: ports that bind(2) may have named, which was not told."""
        diag = program.diag
        assert diag is not None
        began = time.monotonic()
        try:
            diag.hear()
            self._loop.cancel(self._due.pop(program, 0))  # unless something ends from here on
            found = diag.bound()
            self._named[program].update(item.cookie for item in found if item.port in by_number)
            self._enter(program, found)
            if program in self._watched and program not in self._due:
                self._loop.change(diag.socket.fileno(), select.EPOLLIN)
        except OSError as error:
            log.error("the UDP ports of %s are out of date in the table: %s", program.name, error)
        now = time.monotonic()
        self._not_before[program] = now + (now - began) / _SHARE

    def _enter(self, program: Program, sockets: list[UdpSocket]) -> None:
        """Make the table tell of these, as far as they are services. OSError when it has no room."""
        named = self._named[program]
        named.intersection_update(item.cookie for item in sockets)
        wanted: dict[tuple[bytes, int], UdpSocket] = {}
        chosen, served = [], []
        for item in sorted(sockets):
            if item.cookie in named or item.port not in _EPHEMERAL:
                address = MAPPED + item.address if len(item.address) == 4 else item.address
                chosen.append(Socket(address, item.port, item.dual))
                if not item.connected and not is_loopback(address):
                    served.append(item.port)
                if not item.connected and item.cookie not in program.dns_cookies:
                    wanted.setdefault((address, item.port), item)
        self._served(program, served)
        watched = self._loopback.bound(program, chosen)
        if len(wanted) > MOST:
            log.warning("%s has %d UDP ports bound: only %d are announced", program.name, len(wanted), MOST)
            wanted = dict(list(wanted.items())[:MOST])
        if (wanted or watched) and program not in self._watched:
            # Of others nothing needs to be known: a client's sockets come and go.
            assert program.diag is not None
            self._watched.add(program)
            program.diag.ended = partial(self._changed, program)
            program.diag.watch_ends()
            self._loop.watch(program.diag.socket.fileno(), select.EPOLLIN, partial(self._changed, program))
        rows = self._table.services(program.id, UDP)
        gone = [row for row in rows if (row.bound, row.port) not in wanted]
        if gone:
            self._table.delete_services(gone)
            left = {item.port for item in sockets}
            for port in {row.port for row in gone} - left:
                self._closed(program, port)
        known = {(row.bound, row.port): row for row in rows}
        for (address, port), item in wanted.items():
            old = known.get((address, port))
            row = self._row(program, address, port, item) if old is None else old
            assert program.identity is not None
            row = replace(row, tags=program.identity.tags, real=self._hosts.real, epoch=self._hosts.life)
            if row != old:
                self._table.put_service(row)

    def _row(self, program: Program, address: bytes, port: int, item: UdpSocket) -> Service:
        return program.row(
            port,
            address,
            instance=instance_number(program.id, item.cookie),
            dual=item.dual,
            cookie=item.cookie,
            since=time.time(),
        )
