"""Everything that the worker's C extension (native/core/) looks up in Python by name, such as its slow paths.

The core passes descriptors as numbers, and keeps ownership of them unless a docstring says otherwise: `old` is the
program's socket, and `new` its replacement. Functions that it calls for every connection are cached, so that no Python
code runs on the fast path. A `Reach` is the decision to connect to a service, and `rows` are its instances.
"""

import _socket
import dis
import fcntl
import hashlib
import os
import time
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import cache, lru_cache, partial
from socket import AF_INET6, SO_RCVBUF, SO_REUSEADDR, SOL_SOCKET
from types import CodeType, FunctionType, ModuleType

import lmdb

from appswitch.linux import features
from appswitch.linux.bpf.epoll_reader.reader import EpollReader, Registration
from appswitch.linux.process import closing as closing_files
from appswitch.linux.process import epoll, sleepers
from appswitch.linux.record_log import RecordLog
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.tcp import socket_of
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls import seccomp
from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.policy.party import Party
from appswitch.model.routing import cluster_ip, results
from appswitch.model.service import Service
from appswitch.model.serving import restricting_values, slow_paths
from appswitch.peer import handoff
from appswitch.peer.backlog_waiters import BacklogWaiters
from appswitch.peer.header import connection
from appswitch.peer.header.keys import HeaderKey, KeyRing
from appswitch.peer.header.window import Windows
from appswitch.peer.hosts import Hosts, Peer
from appswitch.table.connections import ends
from appswitch.table.connections.end_index import EndIndex
from appswitch.table.connections.ends import Options
from appswitch.table.connections.option_sets import OptionSets
from appswitch.table.outside import hosts_file
from appswitch.table.outside.grants import Grants, Stamp
from appswitch.table.outside.outside_names import NameDependency
from appswitch.table.store import Table
from appswitch.table.telemetry import counters
from appswitch.table.telemetry.flows import Entry, Recorder
from appswitch.table.telemetry.history import Writer
from appswitch.trap import memory as worker_memory
from appswitch.trap import options, sockets
from appswitch.trap import program as trapped_program
from appswitch.trap.addresses import link_local
from appswitch.trap.addresses.hostname_ports import HostnamePorts
from appswitch.trap.addresses.peer_ports import PeerPorts
from appswitch.trap.addresses.source_ports import SourcePorts
from appswitch.trap.answering import answers, new_descriptors, waiting_calls
from appswitch.trap.answering.table_waiters import TableWaiters
from appswitch.trap.answering.wake_ups import WakeUps
from appswitch.trap.calls import accept, connect, dispatch, instances, wait_for
from appswitch.trap.decisions import CachedDecision, Decisions, EgressPlan, ProgramBalancer, Rotation
from appswitch.trap.events import Events
from appswitch.trap.generators.call_records import CallRecords
from appswitch.trap.generators.seccomp import SeccompGenerator
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.inspection import epolls
from appswitch.trap.inspection.accepted_sockets import AcceptedSockets
from appswitch.trap.inspection.epoll_records import EpollRecords
from appswitch.trap.inspection.epolls_by_reader import EpollsByReader
from appswitch.trap.inspection.failover_clients import FailoverClients
from appswitch.trap.listeners import listener_options
from appswitch.trap.listeners.accepting import BlockedAccepts
from appswitch.trap.listeners.deferred import DeferredConnections
from appswitch.trap.listeners.listeners import Listeners
from appswitch.trap.network import ProgramNetwork
from appswitch.trap.option_oracle import OptionOracle
from appswitch.trap.other_hosts import core_placeholders, handshakes, remote_connect
from appswitch.trap.program import TrappedProgram, as_int, read_options
from appswitch.trap.recovery.pending_installs import PendingInstalls
from appswitch.trap.signals.failed_calls import FailedCalls
from appswitch.trap.signals.interruptions import Interruptions
from appswitch.trap.signals.program_handlers import ProgramHandlers
from appswitch.trap.slow_paths import SlowPaths
from appswitch.trap.transports import acceptors, dups, egress_plans, full_queue, remote, unix
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import BackgroundConnect
from appswitch.trap.worker import GateDialer, Worker

ByEngine = results.ByEngine
Call = seccomp.Call
CorePlaceholder = core_placeholders.CorePlaceholder
Direct = results.Direct
SocketRecord = ends.SocketRecord
Handshake = handshakes.Handshake
ConnectionAddresses = handoff.ConnectionAddresses
Reach = results.Reach
Translate = cluster_ip.Translate
WaitingCall = waiting_calls.WaitingCall

#: The classes that native/core/names.h lists, for `verify`.
CLASSES = (
    CallRecords,
    Worker, Events, TrappedProgram, SeccompGenerator, epolls.Epolls, options.ProgramOptions, Identity, Call, Decisions,
    ProgramBalancer, Reach, Table, lmdb.Environment, lmdb.Transaction, Service, ends.SocketRecords, EndIndex,
    SocketRecord, Listeners, OptionSets, Interruptions, FailedCalls, ProgramHandlers, PendingInstalls, HostnamePorts,
    PeerPorts, sockets.Listener, BlockedAccepts, AcceptedSockets, waiting_calls.PendingCalls, WaitingCall,
    ConnectionAddresses, handoff.Buffers, handoff.Peers, handoff.Receiver, Hosts, Peer, remote_connect.RemoteConnects,
    connection.Sender, KeyRing, HeaderKey, Windows, Arrivals, Handshake, handshakes.Handshakes, Rotation,
    type(hashlib.sha256()), sockets.Admitted, connection.Header, Party, BacklogWaiters, TableWaiters, counters.Counters,
    frozenset, OptionOracle, SourcePorts, Recorder, Entry, Writer, epoll.LastReference, _socket.socket,
    worker_memory.MemoryMonitor, Translate, cluster_ip.ClusterIp, CachedDecision, EgressPlan, NameDependency, Stamp,
    Grants, ByEngine, ProgramNetwork, RecordLog, OrderedDict, WakeUps, EpollsByReader, EpollReader, SlowPaths,
    GateDialer, CorePlaceholder, core_placeholders.CorePlaceholders, FailoverClients, EpollRecords,
    DeferredConnections,
)  # fmt: skip

#: The counters' indexes, in the order of `enum counter` in native/core/worker/worker.h.
COUNTERS = [
    counters.INDEX[name]
    for name in (
        "traps", "core_calls", "core_assisted", "python_events", "unix", "tcp", "remote", "egress", "accepted",
        "arrived", "core_arrivals", "tcp_options_evicted", "kernel",
    )
]  # fmt: skip
ARRIVAL_MS = handoff.ARRIVAL_MS
SPECIAL_OPTIONS = acceptors.SPECIAL_OPTIONS
HOP_LIMITS = restricting_values.HOP_LIMITS
DEVICE_OPTIONS = sockets.DEVICE_OPTIONS
DOUBLED_OPTIONS = sockets.DOUBLED_OPTIONS
HOSTS_PATH = hosts_file.PATH.encode()
EPOLL_LARGE = epolls.EPOLL_LARGE
CROWDED = epolls.CROWDED
MANY_EPOLLS = epolls.MANY_EPOLLS
SLOW_EPOLLS = slow_paths.EPOLLS
SLOW_EPOLL_SEARCH = slow_paths.EPOLL_SEARCH
MAX_CACHED_PROCESSES = epolls.MAX_CACHED
MANY_DESCRIPTORS = epolls.MANY_DESCRIPTORS
MAX_FDINFO_FILES = trapped_program.MAX_FDINFO_FILES
MAX_TRACKED_SOCKETS = trapped_program.MAX_TRACKED_SOCKETS
MAX_EPOLLS_SEARCHED = epolls.MAX_EPOLLS_SEARCHED
MAX_PARK_TIME = remote.MAX_PARK_TIME
MAX_SLOW_HANDSHAKES = remote.MAX_SLOW_HANDSHAKES
NOT_COPIED = sockets.NOT_COPIED
RECEIVE_BUFFER = SOL_SOCKET, SO_RCVBUF
REUSES_ADDRESS = SOL_SOCKET, SO_REUSEADDR, (1).to_bytes(4, "little")  # as in `Listener.inherited`
SEND_BUFFER = handoff.SEND_BUFFER
MIN_TIMEOUT = listener_options.MIN_TIMEOUT
NOT_PASSED = listener_options.NOT_PASSED
UNTRAPPED_SIZES = listener_options.UNTRAPPED_SIZES
TCP_ONLY = unix.TCP_ONLY

acceptor_for = acceptors.acceptor_for
avoid_crowding = acceptors.avoid_crowding
blocked_readers = sleepers.readers
wrap_socket = socket_of
exchange_dups = dups.exchange
harmless_copy = closing_files.harmless_copy
host_family = remote_connect.host_family
inherit = accept.inherit
is_hidden_socket = lru_cache(maxsize=1024)(connect.is_hidden_socket)
wait_target = wait_for.wait_target
may_dial_gates = lru_cache(options.may_dial_gates)
memory = worker_memory.monitor
never_lent = epoll.never_lent
pattern = lru_cache(maxsize=4096)(connection.pattern)
prepare_egress = egress_plans.prepare
record_egress = egress_plans.record
wait_for_egress = egress_plans.wait
notice_untrapped = listener_options.notice_untrapped
put_back = accept.put_back
queued_answers = answers.queued
deliver_established = accept.deliver_established
unix_is_wanted = lru_cache(options.unix_is_wanted)
wait_in_accept = accept.wait
_ALL_FIELDS = "*"


@lru_cache(maxsize=4096)
def real_address(family: int, real: tuple[str, int]) -> bytes:
    """Return the struct sockaddr of another host's (address, port), or b"" if it needs an interface name."""
    host, port = real
    return b"" if "%" in host else sockaddr.encode(AF_INET6 if ":" in host else family, pack(host), port)


def caches_checks() -> bool:
    return not features.left_out(features.CACHED_CHECKS)


@cache
def own_namespace() -> int:
    """Return a descriptor of the worker's network namespace, which stays open."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def unix_options(program: TrappedProgram, cookie: int, old: int, new: int) -> Options:
    """Copy a program's options from its TCP socket to a Unix socket, and return those that must be emulated."""
    return unix.copy_options(program.touched_options(cookie, view(old)), view(new))


def read_touched(touched: Iterable[tuple[int, int]], sock: int) -> Options:
    """Return the values of the options that a program has set on this socket."""
    return read_options(view(sock), touched)


def scope_of(program: TrappedProgram, sock: int) -> int:
    """Return the scope id of a socket's link-local addresses."""
    return link_local.scope_of(program, view(sock))


def put_in_queue(
    worker: Worker,
    client: TrappedProgram,
    row: Service,
    server_fd: int,
    addresses: handoff.ConnectionAddresses,
    has_marker: bool,
) -> None:
    """Queue a connection whose carrier has failed, at another instance if its listener has closed."""
    full_queue.put(worker, row, server_fd, addresses._replace(marker=int(has_marker)), client)


def take_back(
    worker: Worker, program: TrappedProgram, call: Call, listener: sockets.Listener | None, number: int, cookie: int
) -> None:
    """Take back the socket at `number` after its call's answer was lost. That of an accept() is queued again."""
    dispose = os.close if listener is None else partial(accept.take_back, worker, listener)
    new_descriptors.on_answered(program, call, number, cookie, dispose, False)


def swap_dups(program: TrappedProgram, call: Call, description: bytes, ours: int, holder: int) -> int:
    """Install `ours` at a socket's duplicates (`dups.swap`). `holder` is the epoll that has the socket, or -1."""
    item = epoll.EpollItem(as_int(call.a0), 0, 0)
    registered = [(fcntl.fcntl(holder, fcntl.F_DUPFD_CLOEXEC, item.number + 1), item)] if holder >= 0 else []
    try:
        if (restored := dups.swap(program, call, description, ours, registered)) >= 0:
            for epoll_fd, added in registered:
                epoll.take(epoll_fd, added.number, ours)
        return restored
    finally:
        epolls.release_items(registered)


def correct_registration(program: TrappedProgram, call: Call, old: int, new: int, *copied: int) -> None:
    """Call `Epolls.correct`. `copied` are the fields of the registration that the core has moved, if there was one."""
    program.epolls.correct(call, as_int(call.a0), old, new, (Registration(*copied),) if copied else ())


def continue_remote(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    old: int,
    reach: Reach,
    rows: Sequence[Service],
    addresses: ConnectionAddresses,
    new: int,
    unsent: bytes,
    translation: cluster_ip.Translation | None,
    given: cluster_ip.Address,
) -> None:
    """Continue a remote connect that was refused, may need a placeholder, or whose header is partly `unsent`.

    With a `translation`, the program has `given` that ClusterIP, and `reach` is the decision for its first endpoint.
    Closes `old` and `new`.
    """
    with Attempt(worker, program, call, view(old)) as attempt, closing(_socket.socket(fileno=new)) as sock:
        attempt.examine()
        attempt.started_remote = sock, unsent
        if translation is not None or reach.is_redirected:
            attempt.cluster_ip = given
        if translation is not None:
            attempt.next_endpoints = cluster_ip.later_choices(translation, given, partial(worker.decide, program))
        attempt.handler = connect.connect
        if code := instances.try_trapped(attempt, reach, rows, addresses, dispatch.reroute):
            failed = cluster_ip.Choice(reach.destination, addresses.server_port, reach)
            dispatch.fail_over(attempt, attempt.cluster_ip or (failed.address, failed.port), failed, code)


def finish_hand_over(connect: CorePlaceholder, call: Call, end: SocketRecord) -> None:
    """Finish the core's replacement of a placeholder that still has other references."""
    background = connect.escalate()
    assert isinstance(background, BackgroundConnect)
    if (shared := background.finish_hand_over(connect.program, call, end)) >= 0:
        os.close(shared)


def follow_remote(
    worker: Worker,
    program: TrappedProgram,
    call: Call,
    rows: Sequence[Service],
    end: SocketRecord,
    new: int,
    nonblocking: bool,
    reach: Reach,
    started_at: int,
    translation: cluster_ip.Translation | None,
) -> None:
    """Follow a remote connect whose socket the program already has, but whose SYN is unanswered. Closes `new`."""
    with closing(_socket.socket(fileno=new)) as sock:
        worker.hosts.silent()  # drops expired entries, which would keep the core off its fast path
        dialer = remote.resumed(worker, program, reach, rows, end, started_at, time.monotonic(), translation)
        remote.follow(worker, program, call, dialer, sock, end, nonblocking=nonblocking)


def verify(layout: str, support: ModuleType) -> None:
    """Check the layout, and raise ImportError on a mismatch. The extension's `verify` calls this.

    `layout` is native/core/names.h with a line for each class: "Class [*] attribute field=index ...". A star means that
    every field must be listed. `support` is the module `core_support`.
    """
    owners = {owner.__name__: owner for owner in support.CLASSES} | {"core_support": support}
    problems = []
    for name, *entries in map(str.split, layout.strip().splitlines()):
        if name in owners:
            problems += [f"{name}.{problem}" for problem in _mismatches(owners[name], entries)]
        else:
            problems.append(f"{name} is not in core_support.CLASSES")
    if problems:
        raise ImportError(f"native/core/names.h does not match the Python code: {', '.join(problems)}")


def _mismatches(owner: object, entries: list[str]) -> Iterator[str]:
    """Yield the differences between a class and the entries on its line of the layout."""
    fields = getattr(owner, "_fields", ())
    wanted = {name: index for name, _, index in (entry.partition("=") for entry in entries) if name != _ALL_FIELDS}
    present = {*dir(owner), *_assigned(owner)}
    for name, index in wanted.items():
        if name not in present:
            yield f"{name} is missing"
        elif index and (int(index), name) not in enumerate(fields):
            yield f"{name} is not at position {index}"
    if _ALL_FIELDS in entries:
        yield from (f"{name} would be unset" for name in fields or vars(owner)["__slots__"] if name not in wanted)


def _assigned(owner: object) -> Iterator[str]:
    """Yield the attributes that a class's constructors set. No instance exists yet when the core loads."""
    for base in getattr(owner, "__mro__", ()):
        yield from vars(base).get("__dataclass_fields__", ())
        if isinstance(init := vars(base).get("__init__"), FunctionType):
            yield from _stored_attributes(init.__code__)


def _stored_attributes(code: CodeType) -> Iterator[str]:
    """Yield the attributes that the code assigns. `dis.get_instructions` would delay each start of a switch."""
    upper_bits = 0
    for operation, argument in zip(code.co_code[::2], code.co_code[1::2], strict=True):
        if operation == dis.opmap["STORE_ATTR"]:
            yield code.co_names[upper_bits | argument]
        upper_bits = (upper_bits | argument) << 8 if operation == dis.EXTENDED_ARG else 0
