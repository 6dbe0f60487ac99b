"""Publishes the UDP ports that programs have bound as rows of the service table, for other hosts, `services` and DNS.

A worker (the process that handles a program's system calls) reports each bind(2) on `udp.sock`, and the kernel reports
each destroyed socket (sock_diag). Either makes the relay scan the program's sockets again. There is no polling; timers
only rate-limit a program that changes its sockets very often. Local traffic does not depend on these rows:
`receivers.py` asks the kernel for each new conversation. A cookie is the kernel's id of a socket.
"""

import logging
import os
import select
import socket
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from functools import partial

from appswitch.dns.forward import Stats
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.sockets.udp_diag import UdpSocket
from appswitch.model.cluster import relay_messages
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.cluster.relay_messages import (
    Bound,
    ContainerBound,
    DontFragment,
    RelayAnswer,
    WhoLacks,
    WhoListens,
    WithdrawLeases,
)
from appswitch.model.service import UDP, Service, instance_number
from appswitch.relay.other_hosts.granted_leases import GrantedLeases
from appswitch.relay.other_hosts.peer_relays import PeerRelays
from appswitch.relay.packets.packets import table_form
from appswitch.relay.program import RelayProgram, Socket
from appswitch.relay.udp.conntrack import FlowTable
from appswitch.relay.udp.source_ports import EPHEMERAL_PORTS
from appswitch.table.store import Table

#: The maximum number of rows for one program. Further ports are not listed, and the log says so.
MAX_ROWS = 256
#: The fraction of the time that may be spent scanning one program's sockets.
_SCAN_TIME_SHARE = 0.05
#: How many workers' messages are read before the event loop serves others.
_READS_PER_EVENT = 200

log = logging.getLogger("appswitch.relay")


class BoundPorts:
    """`on_query` receives workers' queries about TCP listeners, which use the same socket, and a function that sends
    the answer. `on_ports` receives a program, all the sockets on which it serves, and those that it has bound and then
    connected. `on_bind` receives a container's new socket before the next scan. `owner_for` returns the attached
    program in the network namespace of the program with an id.
    """

    def __init__(
        self,
        loop: EventLoop,
        table: Table,
        run_dir: str,
        relays: PeerRelays,
        flows: FlowTable,
        leases: GrantedLeases,
        stats: Stats,
        on_query: Callable[[WhoListens | WhoLacks, Callable[[RelayAnswer], None]], None],
        on_ports: Callable[[RelayProgram, list[Socket], list[Socket]], None],
        on_bind: Callable[[RelayProgram, Socket], None],
        owner_for: Callable[[int], RelayProgram | None],
    ) -> None:
        self._loop, self._table, self._relays, self._flows = loop, table, relays, flows
        self._stats = stats
        self._on_query, self._on_ports, self._on_bind, self._owner_for = on_query, on_ports, on_bind, owner_for
        self._leases = leases
        self._tracked: set[RelayProgram] = set()
        self._watched: set[RelayProgram] = set()  # those for which the kernel reports destroyed sockets
        #: The timer of each program's pending scan, and the earliest time for its next one.
        self._scan_timers: dict[RelayProgram, int] = {}
        self._not_before: dict[RelayProgram, float] = {}
        path = os.path.join(run_dir, relay_messages.SOCKET)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        with suppress(FileNotFoundError):
            os.unlink(path)
        self._socket.bind(path)
        loop.watch(self._socket.fileno(), select.EPOLLIN, self._on_message)

    def attach(self, program: RelayProgram) -> None:
        """Start tracking a program. It may already have rows from an earlier relay process."""
        if program.diag is not None and program.identity is not None:
            program.explicit_cookies |= {row.cookie for row in self._table.services(program.id, UDP)}
            self._tracked.add(program)
            self._scan(program)

    def detach(self, program: RelayProgram) -> None:
        """Stop tracking a program that has ended, before its sockets are closed. Its rows stay."""
        if program in self._tracked:
            self._tracked.remove(program)
            self._loop.cancel(self._scan_timers.pop(program, 0))
            self._not_before.pop(program, None)
            if program in self._watched:
                self._watched.discard(program)
                assert program.diag is not None
                self._loop.forget(program.diag.socket.fileno())

    def on_endpoint_change(self) -> None:
        """Update every row after a change of the endpoint at which other hosts reach this relay."""
        for program in self._tracked:
            self._scan(program)

    def on_retag(self, program: RelayProgram) -> None:
        if program in self._tracked:
            self._scan(program)

    def catch_up(self, program: RelayProgram) -> None:
        """Process the program's latest bind(2) and socket options now, without waiting for its scheduled scan."""
        self._on_message(0)
        if program in self._scan_timers:
            self._scan(program)

    def serve(self, program: RelayProgram, port: int) -> None:
        """Treat the program's socket at a port that the kernel chose as a server, so that anybody can answer it."""
        if program in self._tracked:
            self._scan(program, [port])

    def close(self) -> None:
        """Stop receiving messages. The rows stay for the next relay process."""
        self._loop.forget(self._socket.fileno())
        self._socket.close()

    def _on_message(self, _events: int) -> None:
        for _ in range(_READS_PER_EVENT):
            try:
                datagram, worker = self._socket.recvfrom(relay_messages.RECEIVE_SIZE)
            except OSError:
                return
            match relay_messages.decode(datagram):
                case WhoListens() | WhoLacks() as question:
                    self._on_query(question, partial(self._answer, worker))
                case WithdrawLeases(vip, port, proto, number):
                    on_done = partial(self._answer, worker, RelayAnswer(number, True))
                    self._leases.withdraw(ServicePort(vip, port, proto), on_done)
                case Bound() as bound if (program := self._tracked_for(bound.program)) is not None:
                    self._note_bind(program, bound)
                case DontFragment() as change if (program := self._tracked_for(change.program)) is not None:
                    self._note_option(program, change)
                case ContainerBound() as request:
                    if (program := self._tracked_for(request.program)) is not None:
                        self._note_bind(program, request)
                        self._on_bind(program, Socket(request.address, request.port, request.dual))
                    self._answer(worker, RelayAnswer(request.number, True))

    def _note_bind(self, program: RelayProgram, bound: Bound | ContainerBound) -> None:
        program.explicit_cookies.add(bound.cookie)
        self._schedule_scan(program)

    def _note_option(self, program: RelayProgram, change: DontFragment) -> None:
        assert program.diag is not None
        options = program.dont_fragment
        options.pop((change.cookie, change.option), None)
        if not change.is_set:
            return
        if options.is_full:
            cookies = set()
            with suppress(OSError):  # the kernel cannot list sockets right now
                cookies = {sock.cookie for sock in program.diag.bound()}
            self._stats.add("udp_options_evicted", options.make_room(cookies))
        options[change.cookie, change.option] = None

    def _tracked_for(self, program_id: int) -> RelayProgram | None:
        owner = self._owner_for(program_id)
        return owner if owner in self._tracked else None

    def _answer(self, worker: str | bytes, answer: RelayAnswer) -> None:
        with suppress(OSError):  # the worker has exited
            self._socket.sendto(relay_messages.encode(answer), socket.MSG_DONTWAIT, worker)

    def _schedule_scan(self, program: RelayProgram, _events: int = 0) -> None:
        """Schedule a scan. It is rate-limited, so that a program that keeps binding cannot delay the others."""
        if program in self._scan_timers:
            return
        self._scan_timers[program] = self._loop.call_at(
            self._not_before.get(program, 0.0), partial(self._scan, program)
        )
        if program in self._watched and program.diag is not None:
            self._loop.change(program.diag.socket.fileno(), 0)

    def _scan(self, program: RelayProgram, served_ports: Collection[int] = ()) -> None:
        """Read the bound sockets and update the rows. Those at `served_ports` count as explicitly bound."""
        diag = program.diag
        assert diag is not None
        started_at = time.monotonic()
        try:
            diag.read_notifications()
            self._loop.cancel(self._scan_timers.pop(program, 0))  # any later close schedules a new scan
            sockets = diag.bound()
            program.explicit_cookies.update(sock.cookie for sock in sockets if sock.port in served_ports)
            self._update_rows(program, sockets)
            if program in self._watched and program not in self._scan_timers:
                self._loop.change(diag.socket.fileno(), select.EPOLLIN)
        except OSError as error:
            log.error("the UDP ports of %s are out of date in the table: %s", program.name, error)
        now = time.monotonic()
        self._not_before[program] = now + (now - started_at) / _SCAN_TIME_SHARE

    def _update_rows(self, program: RelayProgram, sockets: list[UdpSocket]) -> None:
        """Make the program's rows match those of its sockets that are services. Raises OSError if the table is full."""
        explicit = program.explicit_cookies
        explicit.intersection_update(sock.cookie for sock in sockets)
        wanted: dict[tuple[bytes, int], UdpSocket] = {}
        served = []
        connected = []
        for sock in sorted(sockets):
            if sock.cookie in explicit or sock.port not in EPHEMERAL_PORTS:  # otherwise the kernel chose it
                address = table_form(sock.address)
                bound = Socket(address, sock.port, sock.dual)
                if sock.connected:
                    connected.append(bound)
                elif sock.cookie not in program.dns_cookies:
                    served.append(bound)
                    wanted.setdefault((address, sock.port), sock)
        self._on_ports(program, served, connected)
        if len(wanted) > MAX_ROWS:
            log.warning("%s has %d UDP ports bound: only %d are announced", program.name, len(wanted), MAX_ROWS)
            wanted = dict(list(wanted.items())[:MAX_ROWS])
        if wanted and program not in self._watched:
            # Only these programs are watched for closed sockets, because a client's sockets come and go constantly.
            assert program.diag is not None
            self._watched.add(program)
            program.diag.on_destroyed = partial(self._schedule_scan, program)
            program.diag.watch_destruction()
            self._loop.watch(program.diag.socket.fileno(), select.EPOLLIN, partial(self._schedule_scan, program))
        rows = self._table.services(program.id, UDP)
        stale = [row for row in rows if (row.bound, row.port) not in wanted]
        if stale:
            self._table.delete_services(stale)
            still_bound = {sock.port for sock in sockets}
            for port in {row.port for row in stale} - still_bound:
                self._flows.port_closed(program.id, port)
        existing = {(row.bound, row.port): row for row in rows}
        for (address, port), sock in wanted.items():
            old = existing.get((address, port))
            row = _new_row(program, address, sock) if old is None else old
            assert program.identity is not None
            # `real` and `epoch` tell other hosts where this relay is, and which run of it.
            row = replace(row, tags=program.identity.tags, real=self._relays.address, epoch=self._relays.epoch)
            if row != old:
                self._table.put_service(row)


def _new_row(program: RelayProgram, address: bytes, sock: UdpSocket) -> Service:
    row, instance = program.service_row(sock.port, address), instance_number(program.id, sock.cookie)
    return replace(row, instance=instance, dual=sock.dual, cookie=sock.cookie, since=time.time())
