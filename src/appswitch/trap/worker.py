"""The shared state of a worker, the process that answers the socket calls that are trapped in programs.

`Worker` builds the components that the call handlers (`calls/`) use, and turns a handler's exception into an errno.
Nothing here may block. A *cookie* is a socket's SO_COOKIE. A *row* is a listener's entry in the service table, which
all processes share.
"""

import _socket
import errno
import logging
import os
import resource
import socket
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol

from appswitch.dns.resolv_conf import HostResolverAddresses
from appswitch.linux.bpf.epoll_reader.reader import EpollReader
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.process import epoll, procfs
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.sockopt import TCP_CLOSE, TCP_LISTEN
from appswitch.linux.sockets.tcp import state_of
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.identity import Tags
from appswitch.model.service import TCP, Service
from appswitch.model.states import DOWN
from appswitch.peer import handoff
from appswitch.peer.backlog_waiters import BacklogWaiters
from appswitch.peer.balancer import OpenConnections
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.peer.header_reader import Callback
from appswitch.peer.hosts import Hosts
from appswitch.table.connections.ends import SocketRecord, SocketRecords
from appswitch.table.containers.blocked_hosts import BlockedHosts
from appswitch.table.outside.dns_servers import DnsInterception
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import INTERNAL_ERRORS, Counters
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.trap.addresses.bound_ports import BoundClients
from appswitch.trap.addresses.machine_ports import MachinePorts
from appswitch.trap.addresses.peer_ports import PeerPorts
from appswitch.trap.addresses.port_claims import PortClaims, is_denied_its_name
from appswitch.trap.addresses.source_ports import SourcePorts
from appswitch.trap.addresses.udp_ports import UdpPorts
from appswitch.trap.answering.table_waiters import TableWaiters
from appswitch.trap.answering.waiting_calls import PendingBinds, PendingCalls, WaitingCall
from appswitch.trap.answering.wake_ups import WakeUps
from appswitch.trap.decisions import Decisions, ProgramBalancer
from appswitch.trap.events import Events
from appswitch.trap.inspection.accepted_sockets import AcceptedSockets
from appswitch.trap.inspection.live_ends import LiveEnds
from appswitch.trap.inspection.namespaces import NestedNamespace, is_nested
from appswitch.trap.listeners.deferred import Deferred, DeferredConnections
from appswitch.trap.listeners.listeners import Listeners
from appswitch.trap.listeners.user_counts import UserCounts
from appswitch.trap.memory import ExitCollector, MemoryReclaimer
from appswitch.trap.notices import Notices
from appswitch.trap.option_oracle import OptionOracle
from appswitch.trap.options import WorkerSettings
from appswitch.trap.other_hosts.background import Background
from appswitch.trap.other_hosts.core_placeholders import CorePlaceholder, CorePlaceholders
from appswitch.trap.other_hosts.handshakes import Handshake, Handshakes
from appswitch.trap.other_hosts.relay_client import RelayClient
from appswitch.trap.other_hosts.remote_connect import RemoteConnects
from appswitch.trap.own_networks import OwnNetworks
from appswitch.trap.program import Borrowed, Failure, TrappedProgram
from appswitch.trap.recovery.pending_installs import PendingInstalls
from appswitch.trap.ring_creators import RingCreators
from appswitch.trap.sockets import Listener
from appswitch.trap.supervisor_link import SupervisorLink

log = logging.getLogger("appswitch.worker")

#: The service table's descriptors are opened above this number.
_TABLE_MIN_FD = 1000
#: Seconds without a failure before the next one of its kind is logged.
_QUIET_PERIOD = 60.0
#: These usually mean that the caller has exited, or passed an invalid address or descriptor. They are not logged.
_CALLER_ERRORS = (errno.ESRCH, errno.ENOENT, errno.EFAULT, errno.EBADF, errno.ENOTSOCK)
#: The errors of a handler that a program may see. Any other becomes ENOBUFS, which every socket call can return.
_VISIBLE_ERRORS = (errno.EBADF, errno.ENOTSOCK, errno.EFAULT, errno.EINVAL, errno.ENOBUFS, errno.ENOMEM)

Handler = Callable[["Worker", TrappedProgram, Call], None]


class Connecting(Protocol):
    """A connect() that waits for space in its server's accept queue (`transports.full_queue`)."""

    def park(self, program: TrappedProgram, call: Call, sock: Borrowed) -> None:
        """Leave a second, blocking connect() on the same socket unanswered until this one has finished."""


class GateDialer(Protocol):
    """Connects trapped clients straight to this host's listeners of the kernel generator."""

    def connect(self, attempt: Any, row: Service, addresses: handoff.ConnectionAddresses) -> bool:
        """Connect the client and answer its call. Return False, and change nothing, if it must take the fallback."""

    def splice(self, near: int, far: int) -> None:
        """Have the gateway process copy data for a client that has kept its socket, although the server has `far`.

        `near` is connected to that socket. The caller keeps both descriptors.
        """


class Reactions(Protocol):
    """Callbacks into the modules that import this one, and that it therefore cannot import."""

    def queue_ready(self, worker: Worker, listener: Listener, /) -> None:
        """Resume the accept() calls that are blocked on a listener."""

    def redirect_deferred(self, worker: Worker, fd: int, deferred: Deferred, /) -> None:
        """Take ownership of a connection that has waited for data, and whose listener is now full or closed."""

    def real_port_acceptor(self, worker: Worker, listener: Listener, /) -> Acceptor:
        """Return a new acceptor for the host's TCP port at which other hosts reach the listener."""

    def row_changed(self, worker: Worker, row: Service, /) -> None:
        """Handle a row that was added to the table, or removed."""

    def on_late_addresses(self, worker: Worker, fd: int, /) -> None:
        """Wait until a client's socket and addresses arrive on `fd`, a Unix connection that was accepted too early."""

    def handshake_escalated(self, worker: Worker, handshake: Handshake, /) -> None:
        """Take over a connect to another host that the C extension (native/core/) started, but cannot finish."""

    def placeholder_escalated(self, worker: Worker, connect: CorePlaceholder, /) -> Background:
        """Take over such a connect while its program has a placeholder."""


class Worker:
    """Holds the components of one worker, and reports the failures of its handlers."""

    def __init__(self, supervisor: SupervisorLink, settings: WorkerSettings, reactions: Reactions) -> None:
        os.chdir(settings.run_dir)  # listeners need short relative paths, because sun_path holds 108 bytes
        self.settings = settings
        self.is_only_worker = not settings.others_ends
        self.programs: dict[int, TrappedProgram] = {}
        self.table: Final = _open_table(settings.table)
        self.counters: Final = Counters(settings.counters)
        self.flows: Final = Outcomes(self.table, self.counters.add)  # records the outcome of each connect
        self.events: Final = Events(self.counters)
        self.pending: Final = PendingCalls(settings.pending, self.events)  # the calls that are not answered yet
        self.notices = Notices(self.table, self.events)
        self.ring_creators: dict[int, RingCreators] = {}  # by program, from its first io_uring
        self.wake_ups: Final = WakeUps(self.events)  # chooses on which processor programs resume
        self.pending_binds = PendingBinds(settings.pending + ".bind")
        self.pending_installs: Final = PendingInstalls(f"{settings.run_dir}/state/installs-{settings.index}")
        #: The extensions' `delay_listen`.
        self.listen_delays: list[Callable[[TrappedProgram, Call], bool]] = []
        self.supervisor = supervisor
        self.diag = sock_diag.open_socket()
        self.hosts: Final = Hosts()  # this host's cluster membership, and the state of the other hosts
        self.egress_gateways = EgressGateways(self.table)
        self.accepted: Final = AcceptedSockets(f"{settings.run_dir}/state", supervisor)
        live_ends = LiveEnds(self.table, self.diag, self.programs, self.accepted)
        self.ends: Final[SocketRecords] = SocketRecords(
            settings.ends, settings.index, lambda: live_ends.cookies(self.ends)
        )
        self.bound_clients = BoundClients(self.ends, self.diag)
        self.peer_ports: Final = PeerPorts(self.ends, self.accepted)
        self.port_claims = PortClaims(self.table.lookup, partial(is_denied_its_name, self.table))
        self.udp_ports = UdpPorts(self.table)
        self.relay = RelayClient(self.events)  # talks to the process that forwards UDP
        self.listeners: Final = Listeners(
            self.table,
            self.events,
            self.pending,
            supervisor,
            self.diag,
            self.hosts,
            per_user=settings.listeners_per_user,
            user_counts=UserCounts(f"{settings.run_dir}/state/listeners", settings.index),
            on_readable=partial(reactions.queue_ready, self),
            new_acceptor=partial(reactions.real_port_acceptor, self),
            changed=partial(reactions.row_changed, self),
        )
        self.listeners.on_sweep.append(MemoryReclaimer(self.events, self.ends, supervisor).schedule)
        #: The clients whose TCP connections wait for queue space, by cookie, each with its repeated connect() calls.
        self.unqueued: Final[dict[int, list[WaitingCall]]] = {}
        self.backlog_waiters: Final = BacklogWaiters(self.events)  # connects that wait for space in an accept queue
        self.deferred: Final = DeferredConnections(  # connections that wait for their clients' first data
            self.table, self.events, self.listeners, self.backlog_waiters, partial(reactions.redirect_deferred, self)
        )
        self.table_waiters: Final = TableWaiters(self.events, self.table)  # connects that wait for a service to exist
        self.connecting: Final[dict[int, Connecting]] = {}  # by the cookie of the client's socket
        self.background: Final[dict[int, Background]] = {}  # by the cookie of the placeholder
        #: For each connect that an injected fault suspends, by cookie: the fault's ID, and the time of the release.
        self.fault_suspensions: Final[dict[int, tuple[int, float]]] = {}
        #: Whether that includes the previous worker's. It does not after a crash.
        self.has_inherited_suspensions = False
        # Unfinished connects to other hosts: first those that the C extension runs, then those that Python runs.
        self.handshakes: Final = Handshakes(
            self.events, partial(sock_diag.tcp_connecting, self.diag), partial(reactions.handshake_escalated, self)
        )
        self.core_placeholders: Final = CorePlaceholders(
            self.events, self.background, partial(reactions.placeholder_escalated, self)
        )
        self.remote_connects: Final = RemoteConnects(self.events, self.handshakes)
        #: The channel that passes pairs of sockets to the gateway process, which copies data between them.
        self.splices: SupervisorLink | None = None
        self.gate_dialer: GateDialer | None = None  # set by the extension of the kernel generator
        routes = Routes(self.table, settings.virtual_range, self.egress_gateways.all, settings.outside_addresses)
        self.decisions: Final = Decisions(self.table, routes)
        self.decide = self.decisions.decide  # returns where a program's connect() goes
        host_resolvers = HostResolverAddresses(settings.upstreams)
        self.own_networks = OwnNetworks(self.events, self.decisions)
        self.dns_interception = DnsInterception(
            self.table, settings.virtual_range, host_resolvers, settings.dns_forward
        )
        self.blocked_hosts = BlockedHosts(self.table)  # the nodes that only the pod network reaches
        #: The extensions' `is_program_listener`.
        self.listener_checks: list[Callable[[int], bool]] = []
        self.machine_ports = MachinePorts(self.table, lambda inode: any(check(inode) for check in self.listener_checks))
        connections = OpenConnections(
            self.diag, self.accepted.all_cookies, lambda: [settings.ends, *self.settings.others_ends]
        )
        self.balancer: Final = ProgramBalancer(self.hosts, connections)
        self.source_ports = SourcePorts(settings.index, settings.workers, self.ends)
        self._exit_collector = ExitCollector(self.ends, self.programs, self.decisions.forget)
        self.last_reference: Final = epoll.LastReference()  # tells whether a close() was a socket's last one
        self.epoll_reader: Final = EpollReader(settings.epoll_reader) if settings.epoll_reader >= 0 else None
        self.option_oracle: Final = OptionOracle()  # tries socket options on a real TCP socket
        self.peers = handoff.Peers(f"{settings.run_dir}/state/pids")  # recognises Unix sockets that the switch made
        self.buffers: Final = handoff.Buffers.probe()  # sizes the buffers of Unix socket pairs
        #: Reads a client's socket and addresses from an entry of a listener's accept queue.
        self.receiver = handoff.Receiver(
            self.peers, self.buffers, self.counters, partial(reactions.on_late_addresses, self)
        )
        self.listeners.shutdowns.reset_carrier = self.receiver.reset
        self._failed_at: dict[str, float] = {}  # when each kind of persistent failure last occurred

    def set_worker_count(self, workers: int) -> None:
        self.settings = replace(self.settings, workers=workers)
        self.source_ports = SourcePorts(self.settings.index, workers, self.ends)
        self.is_only_worker = not self.settings.others_ends

    def retag(self, program: TrappedProgram, tags: Tags) -> None:
        """Use new tags for the program's future connections, and write them to its listeners' rows."""
        program.identity = replace(program.identity, tags=tags)
        self.decisions.forget()
        for row in self.table.services(program.number, TCP):
            listener = self.listeners.get(row.cookie)
            if listener is None or listener.row.state == DOWN:
                continue
            if row.tags != tags:
                listener.row = replace(listener.row, tags=tags)
                try:
                    self.table.put_service(listener.row)
                except OSError as error:
                    self.table_failed(error)
            if program.container is not None:  # new tags, or a detour, may open or close ports on its network
                self.listeners.changed(listener.row)

    def handle(self, handler: Handler, program: TrappedProgram, call: Call) -> None:
        """Run a handler. The call gets an answer even if the handler raises."""
        try:
            handler(self, program, call)
        except Exception as error:
            self.failed(program, call, error)

    def failed(self, program: TrappedProgram, call: Call, error: Exception) -> None:
        """Answer a call whose handler has raised `error`."""
        if isinstance(error, Failure):
            program.answer(call, error.errno)
        elif isinstance(error, OSError):
            if error.errno in (errno.ENOSPC, errno.EIO):
                self.table_failed(error)
            elif error.errno not in _CALLER_ERRORS and not self.handle_fd_shortage(error):
                log.warning("call %s of %s failed: %s", call.nr, program.identity.label, error)
                self.counters.add(INTERNAL_ERRORS)
            program.answer(call, error.errno if error.errno in _VISIBLE_ERRORS else errno.ENOBUFS)
        else:
            self.counters.add(INTERNAL_ERRORS)
            log.error("error in the trap handler for call %s", call.nr, exc_info=error)
            program.answer(call, errno.ENOBUFS)

    def handle_fd_shortage(self, error: OSError) -> bool:
        """Return whether `error` means that descriptors have run out. If so, close the cached ones, and log it."""
        if error.errno not in (errno.EMFILE, errno.ENFILE):
            return False
        for program in self.programs.values():
            program.forget_threads()
        if self._is_new_failure("descriptors"):
            log.error("out of file descriptors (%s): calls fail until some are closed", error.strerror)
        return True

    def table_failed(self, error: Exception) -> None:
        self.counters.add(INTERNAL_ERRORS)
        if self._is_new_failure("table"):
            log.error("the service table cannot be written (%s): listen() fails until something is deleted", error)

    def _is_new_failure(self, kind: str) -> bool:
        """Record a failure, and return whether it follows a quiet period and should be logged."""
        now = time.monotonic()
        previous = self._failed_at.get(kind)
        self._failed_at[kind] = now
        return previous is None or now - previous > _QUIET_PERIOD

    def wait(self, sock: _socket.socket, events: int, ready: Callback, timeout: float, expired: Callback) -> Callback:
        """Watch a socket, with a timeout in seconds. Returns the function that stops both."""
        handle = self.events.watch(sock.fileno(), lambda _: ready(), events)
        timer = self.events.call_later(timeout, expired)

        def stop() -> None:
            self.events.cancel(timer)
            self.events.unwatch(sock, handle)

        return stop

    def forget_program(self, program: TrappedProgram) -> None:
        """Clean up after a program's last process has exited. Its ends stay, because other programs may have them."""
        del self.programs[program.number]
        self.listeners.drop_program(program)
        self.pending.forget_program(program)
        for connect in [connect for connect in self.background.values() if connect.program is program]:
            connect.splice()  # it may have written data before it exited
            connect.close()
        self.accepted.forget_program(program.number)
        self.bound_clients.forget_program(program)
        self.port_claims.forget_program(program)
        self.ring_creators.pop(program.number, None)  # timers end those that remain
        self.udp_ports.forget_program(program)
        self.own_networks.detach(program)
        identity = program.identity
        if not any(other.identity.vip == identity.vip for other in self.programs.values()):
            self.source_ports.forget(identity.source4)
            self.source_ports.forget(identity.source6)
        self._exit_collector.on_exit()

    def end_of(self, cookie: int, sock: Borrowed) -> SocketRecord | None:
        """Return any worker's record of a socket, or None. Raises NestedNamespace if a program made its namespace."""
        end = self.ends.get(cookie)
        if end is None and not self.is_only_worker and self._may_have_end(sock):
            end = self.ends.find_passed(cookie)
        if end is None and is_nested(sock):
            raise NestedNamespace
        return end

    def _may_have_end(self, sock: Borrowed) -> bool:
        """Return whether the socket is a connected TCP socket, or a Unix socket of ours that is no listener."""
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN) == socket.AF_UNIX:
            return not sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) and self.peers.is_ours(sock)
        try:
            return state_of(sock) not in (TCP_CLOSE, TCP_LISTEN)
        except OSError:
            return False  # not TCP


def _open_table(path: str) -> Table:
    """Open the table on high descriptor numbers, which programs rarely use.

    To edit a program's epoll, `epoll.move` briefly puts a socket at the program's descriptor number in this process.
    If that closed one of the table's descriptors, we would lose our locks on LMDB's lock file, and the next process to
    open the table would reset it. So they are listed in `epoll.never_lent`, for whose numbers `epoll.move` forks.
    """
    last = min(_TABLE_MIN_FD, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4)
    fillers = [os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)]
    while fillers[-1] < last:
        fillers.append(os.dup(fillers[0]))
    table = Table(path)
    for fd in fillers:
        os.close(fd)
    epoll.never_lent.update(procfs.descriptors_below("self", os.path.realpath(path)))
    return table
