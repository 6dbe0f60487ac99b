"""A worker's view of one program: access to its threads' descriptors and memory, and replies to its trapped calls.

A *cookie* is a socket's SO_COOKIE. A descriptor's `number` is the one in the program, and `ours` is the worker's own.
"""

import _socket
import errno
import math
import mmap
import os
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from socket import SOL_SOCKET, socket
from typing import Protocol

from appswitch.linux import features
from appswitch.linux.arch import NR
from appswitch.linux.bpf.epoll_reader.reader import EpollReader
from appswitch.linux.isolation import namespace, program_cgroup
from appswitch.linux.process import closing, namespace_processes, pidfd, procfs, procmem
from appswitch.linux.process.credentials import SocketOwner
from appswitch.linux.record_log import RecordLog
from appswitch.linux.sockets.sockopt import SO_COOKIE, SO_NETNS_COOKIE
from appswitch.linux.sockets.tcp import reset_on_close
from appswitch.linux.sockets.view import View, release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity
from appswitch.model.routing import granting
from appswitch.model.routing.route import Caller
from appswitch.model.serving.landlock_domains import Domain
from appswitch.model.serving.slow_paths import DUPLICATES
from appswitch.trap.addresses.hostname_ports import HostnamePorts
from appswitch.trap.addresses.port_range import open_range
from appswitch.trap.answering import answers
from appswitch.trap.generators import Generator
from appswitch.trap.inspection.epoll_records import EpollRecords
from appswitch.trap.inspection.epolls import CROWDED, Epolls
from appswitch.trap.inspection.epolls_by_reader import EpollsByReader
from appswitch.trap.inspection.failover_clients import FailoverClients
from appswitch.trap.network import HOST_NETWORK, ProgramNetwork
from appswitch.trap.options import ProgramOptions
from appswitch.trap.signals.failed_calls import FailedCalls
from appswitch.trap.signals.interruptions import Interruptions
from appswitch.trap.slow_paths import SlowPaths
from appswitch.util.limits.bounded_dict import BoundedDict

_INT_SIZE = 4
_TID_BITS = 24
#: The limit on cached descriptors for a program's threads. The oldest is closed.
_MAX_PIDFDS = 512
_MAX_CACHED_THREADS = 1 << 14
_MAX_CACHED_NAMESPACES = 4096
#: The limit on remembered copies of listeners. The oldest then keeps its descriptor number even after its listener.
_MAX_LISTENER_COPIES = 256
#: The limit on sockets that have options but no connection. It also limits each of the refused connects, interrupted
#: binds and requested resets that a program may repeat. For the oldest, a repeated call counts as a new one.
MAX_TRACKED_SOCKETS = 4096
#: The limit on cached descriptors for a program's files in /proc. The oldest is closed.
MAX_FDINFO_FILES = 64

Borrowed = View  # a view of our copy of a program's descriptor

#: Whether a program created a namespace, by the namespace's cookie, which is never reused. `namespaces` fills it.
nested_namespaces = BoundedDict[bytes, bool](_MAX_CACHED_NAMESPACES, evict_all=True)


def cookie_of(sock: View) -> int:
    """Return SO_COOKIE, which identifies the socket until the next boot."""
    raw: bytes = sock.getsockopt(SOL_SOCKET, SO_COOKIE, 8)
    return int.from_bytes(raw, "little")


def namespace_of(sock: View | _socket.socket) -> bytes:
    """Return SO_NETNS_COOKIE (Linux 5.14), which identifies the network namespace in which the socket was created."""
    cookie: bytes = sock.getsockopt(SOL_SOCKET, SO_NETNS_COOKIE, 8)
    return cookie


def read_options(sock: View, options: Iterable[tuple[int, int]]) -> dict[tuple[int, int], bytes]:
    """Return the values of those options that the socket supports, by level and name."""
    values = {}
    for level, name in options:
        try:
            values[level, name] = sock.getsockopt(level, name, 64)
        except OSError:
            continue  # setting it must have failed too
    return values


class RecentSockets(BoundedDict[int, None]):
    """A set of the latest sockets' cookies. It needs a limit, because closed sockets are never removed from it."""

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(MAX_TRACKED_SOCKETS)

    def add(self, cookie: int) -> None:
        self[cookie] = None

    def discard(self, cookie: int) -> None:
        self.pop(cookie, None)


def caller_key(tid: int, ip: int) -> int:
    """Combine a thread with the region of memory from which it calls, which an exec changes, as native/core/ does."""
    return ip >> _TID_BITS << _TID_BITS | tid


class Failure(Exception):
    """Raised by a handler to fail the trapped call with an errno."""

    def __init__(self, code: int) -> None:
        super().__init__(os.strerror(code))
        self.errno = code


class SignalTracerHandle(Protocol):
    """The process that restarts a program's interrupted calls (`signal_tracer_link`)."""

    def attach(self, tid: int) -> None:
        """Have it trace this thread's process, if it does not yet."""

    def examine(self, pid: int) -> bool:
        """Have it trace this process if that has a handler without SA_RESTART. Return False if it cannot be asked."""

    def take_over(self, tid: int, pid: int, mask: int) -> bool:
        """Like `examine`, for a thread whose signal mask it must first set to this one (`seized_threads`)."""

    def admit_debugger(self, call: Call) -> None:
        """Let a ptrace() call continue when the tracer has detached from its target."""

    def on_native_connect(self, call: Call, cookie: int) -> None:
        """Record that the kernel was told to execute connect() on a blocking Unix socket."""

    def on_full_queue(self, cookie: int) -> None:
        """Record that a blocking connect() on a TCP socket has begun to wait for space in an accept queue."""

    def owes_interruption(self, cookie: int) -> bool:
        """Return whether the socket's connect() was restarted only so that it begins before it gives EINTR."""

    def on_interrupted(self, cookie: int) -> None:
        """Record that such a connect() has begun, and gets its EINTR."""

    def close(self) -> None: ...


class HandlerWatch(Protocol):
    """Looks for the signal handlers of a program's processes (`program_handlers`)."""

    def on_new_caller(self, call: Call) -> bool:
        """Look at a caller that is not in `known_callers`. Return True if its call must not be answered now."""

    def set_paused(self, is_paused: bool) -> None:
        """Leave the program's processes to a debugger from outside, or search them again."""

    def on_tracer_started(self) -> None: ...

    def on_tracer_ended(self) -> None: ...

    def on_attached(self, pid: int) -> None:
        """Record that the tracer has begun to examine a process."""

    def on_taken_over(self, tid: int, *, has_succeeded: bool) -> None: ...

    def on_examined(self, pid: int, restarting: int, *, is_traced: bool) -> None:
        """Record the mask of the signals for which a process's handlers have SA_RESTART."""

    def on_released(self, pid: int) -> None:
        """Record that a process is no longer traced, and have it examined again if it has new handlers."""


class TrappedProgram:
    """One program, with all its processes. `number` is its id, and `generator` delivers its trapped calls.

    `diag` is a sock_diag socket in its namespace. `acceptors` are TCP listeners there, which the TCP transport connects
    to. They are keyed by address family, by whether they accept IPv4, and by an index (`transports.acceptors`).
    `reader` is the switch's, if it has one.
    """

    # The C extension (native/core/) reads these on every call, and slots are faster.
    __slots__ = (
        "__dict__",
        "_fdinfo",
        "_groups",
        "_namespace",
        "_pidfds",
        "accepted",
        "acceptor_index",
        "acceptors",
        "connection_ports",
        "epolls",
        "failed_calls",
        "generator",
        "gid",
        "handler_watch",
        "hostname_ports",
        "identity",
        "interruptions",
        "is_in_host_network",
        "known_callers",
        "landlock_domains",
        "number",
        "options",
        "port_parity",
        "refused",
        "strays",
        "touched",
    )  # fmt: skip

    def __init__(
        self,
        number: int,
        identity: Identity,
        options: ProgramOptions,
        generator: Generator,
        diag: int,
        acceptors: list[int],
        reader: EpollReader | None = None,
        slow_paths: SlowPaths | None = None,
    ) -> None:
        self.number = number
        self.identity = identity
        self.options = options
        self.restriction = granting.restriction(options.egress_allow, options.egress_audit)
        #: The password for `options.proxies.used`, if that has a user.
        self.proxy_password = ""
        self.generator = generator
        self.diag = socket(fileno=diag)
        #: The group with which it has started, and so has created that socket.
        self.gid = os.fstat(diag).st_gid
        #: Whether its threads run outside that namespace. The C core then handles only its socket().
        self.is_in_host_network = False
        self.acceptors: dict[tuple[int, bool, int], socket] = {}
        for fd in acceptors:
            sock = socket(fileno=fd)
            sock.setblocking(False)
            reset_on_close(sock)  # its connections inherit that, and keep it until a server accepts them
            self.acceptors[int(sock.family), "." in sock.getsockname()[0], 0] = sock
        #: The index of the acceptors that new connections lead to.
        self.acceptor_index = 0
        #: Whether the kernel prefers odd source ports in its namespace, as far as that is known.
        self.port_parity = 0
        #: Further acceptors by address family, which are created on demand (`transports.acceptors`).
        self.spare_acceptors: dict[int, socket] = {}
        self._namespace = namespace_of(next(iter(self.acceptors.values())))
        nested_namespaces[self._namespace] = False
        #: The options set on unconnected sockets, by cookie. connect() copies them to the replacement socket.
        self.touched: OrderedDict[int, set[tuple[int, int]]] = OrderedDict()
        #: Called with the cookie, level and name of each such option, to record it for the next worker.
        self.on_touch: Callable[[int, int, int], None] = lambda cookie, level, name: None
        self.on_touched_evicted: Callable[[], None] = lambda: None
        #: The log that `on_touch` writes. The C extension appends to it directly.
        self.touched_log: RecordLog | None = None
        #: Sockets whose non-blocking connect() was refused. The next connect() reports that.
        self.refused = RecentSockets()
        #: The local ports of sockets that we give SO_REUSEADDR (`bound_ports`, `visible_listeners`). If `is_recovered`,
        #: an earlier worker served the program, and there may be more.
        self.connection_ports: set[int] = set()
        self.is_recovered = False
        #: Whether its filter may have WAIT_KILLABLE_RECV (`trap.signals.parked_calls`).
        self.waits_killably = False
        #: The descriptor number and inode of the copies of listeners that its processes have got (`visible_listeners`).
        self.listener_copies = BoundedDict[tuple[int, int], None](_MAX_LISTENER_COPIES)
        #: The numbers of the programs in its network namespace, including its own. They share this set.
        self.members = {number}
        #: The ports of localhost whose refusal was explained to its user (`calls.host_loopback`).
        self.explained_ports: set[int] = set()
        #: The awaited services whose absence was explained to its user, or soon will be (`calls.wait_reasons`).
        self.explained_waits: set[str] = set()
        #: What its own Landlock rules allow, and the ports of its latest rules (`calls.landlock`).
        self.landlock_domains: list[Domain] = []
        self.landlock_ports: dict[int, None] = {}
        #: The sentences that its user gets only once (`notices`).
        self.sent_notices: set[str] = set()
        #: The ports at which `--health-cut` has begun to close its connections (`health.monitor`).
        self.cut_ports: set[int] = set()
        self.hostname_ports = HostnamePorts(number, identity.vip)
        self.failover_clients = FailoverClients()
        #: Whether the supervisor has been told that it has asked for an io_uring in vain.
        self.was_denied_ring = False
        self.interruptions = Interruptions()
        if options.io_uring:  # a completion interrupts a trapped call, like a signal with SA_RESTART
            self.interruptions.expected_until = math.inf
        self.failed_calls = FailedCalls(self.interruptions)
        #: The cookies of sockets that interrupted calls have left behind, by process and number (`new_descriptors`).
        self.strays: dict[tuple[int, int], int] = {}
        #: The TCP socket of each thread's latest bind().
        self.last_bound: dict[int, int] = {}
        #: Sockets that we bound for a call that was interrupted before its answer.
        self.bound_unanswered = RecentSockets()
        #: Unix sockets that were set to reset before their server accepted them (`peer.unix_reset`).
        self.requested_reset = RecentSockets()
        #: TCP sockets that have taken the place of a listener that had stopped (`calls.stopped_listeners`).
        self.former_listeners = RecentSockets()
        #: Other programs' listeners on which it has called accept().
        self.foreign_listeners = RecentSockets()
        #: (Connection, peer address) accepted in a nested namespace for an interrupted call, by listener cookie.
        self.undelivered: dict[int, tuple[int, bytes]] = {}
        #: The program's epoll in `AcceptedSockets`, which also closes it, or -1 until it is needed.
        self.accepted = -1
        self._port_range = -1
        self._pidfds: OrderedDict[int, int] = OrderedDict()
        self._groups = BoundedDict[int, int](_MAX_CACHED_THREADS, evict_all=True)  # each thread's process id
        self._reader = reader
        self._slow_paths = slow_paths or SlowPaths()
        has_records = options.traps_epoll and not features.left_out(features.EPOLL_RECORDS)
        records = EpollRecords(self._processes, is_enabled=has_records)
        self.epolls = (
            Epolls(self.group, self._fdinfo_file, self._slow_paths, records)
            if reader is None
            else EpollsByReader(self.group, self._fdinfo_file, self._slow_paths, reader)
        )
        #: Open fdinfo files, by thread and descriptor number. The core adds task directories, by process.
        self._fdinfo: dict[tuple[int, int] | int, int] = {}
        #: Where its outside connections are made. An extension may replace this, and set `container`, in `attach`.
        self.network: ProgramNetwork = HOST_NETWORK
        self.container: Container | None = None
        #: The user whose privileges apply when options are set for the program.
        self.acting_uid = identity.uid
        self.signal_tracer: SignalTracerHandle | None = None
        self.handler_watch: HandlerWatch | None = None
        #: The `caller_key` of each thread that `handler_watch` has lately seen.
        self.known_callers: dict[int, None] = {}

    @property
    def caller(self) -> Caller:
        """The program as an input to the routing decision."""
        options = self.options
        caller = Caller(self.identity, options.egress, self.container, self.number, self.restriction, options.proxies)
        if not options.sandbox and self.restriction is None:
            return caller
        return caller._replace(is_sandboxed=options.sandbox, links=options.link)

    @property
    def owner(self) -> SocketOwner:
        """Whom the host's firewall is to see behind its connections."""
        return SocketOwner(self.identity.uid, self.gid)

    @property
    def linked_caller(self) -> Caller:
        """Like `caller`, with the program's aliases even if it has no allow list. Injected faults match by them."""
        return self.caller._replace(links=self.options.link)

    def set_allow_list(self, egress_allow: str, host_ports: tuple[int, ...]) -> None:
        self.options = replace(self.options, egress_allow=egress_allow, host_port=host_ports)
        self.restriction = granting.restriction(egress_allow, self.options.egress_audit)

    def join(self, other: TrappedProgram) -> None:
        """Share the state of the ports with a program of the same network namespace."""
        namespace_processes.forget(namespace.of_socket(self.diag.fileno()))
        other.members.add(self.number)
        self.members = other.members
        self.connection_ports = other.connection_ports
        self.is_recovered = other.is_recovered

    def close(self) -> None:
        self.members.discard(self.number)
        self._slow_paths.withdraw(is_recovered=self.is_recovered)
        self.network.close()
        self.hostname_ports.close()
        self.forget_threads()
        for fd, _ in self.undelivered.values():
            os.close(fd)
        if self._port_range >= 0:
            os.close(self._port_range)
        if self.signal_tracer is not None:
            self.signal_tracer.close()
        self.generator.close()
        for sock in (self.diag, *self.acceptors.values(), *self.spare_acceptors.values()):
            sock.close()

    def forget_threads(self) -> None:
        for fd in (*self._pidfds.values(), *self._fdinfo.values()):
            os.close(fd)
        self._pidfds.clear()
        self._fdinfo.clear()

    # the caller's descriptors and memory ------------------------------------------------------------

    def copy(self, call: Call, number: int) -> int:
        """Duplicate the caller's descriptor `number`. Raises Failure(EBADF) if it is not open.

        A file whose file system may hang is represented by /dev/null, which is no socket either.

        Success also proves that memory read earlier was the caller's: the pidfd was opened for a thread that waits for
        us, and fails with ESRCH if that thread has exited and its id was reused.
        """
        tid = call.tid
        handle = self._pidfds.get(tid)
        if handle is not None:
            try:
                return closing.harmless_copy(pidfd.copy_descriptor(handle, number))
            except OSError as error:
                if error.errno == errno.EBADF:
                    raise Failure(errno.EBADF) from None
                if error.errno != errno.ESRCH:
                    raise
            os.close(self._pidfds.pop(tid))
            self._groups.pop(tid, None)
            self.epolls.forget(tid)
        handle = pidfd.open_thread(tid)
        if not self.generator.valid(call):
            os.close(handle)
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
        self._pidfds[tid] = handle
        if len(self._pidfds) > _MAX_PIDFDS:
            _, old = self._pidfds.popitem(last=False)
            os.close(old)
        try:
            return closing.harmless_copy(pidfd.copy_descriptor(handle, number))
        except OSError as error:
            raise Failure(error.errno) if error.errno == errno.EBADF else error from None

    def borrow(self, call: Call, number: int) -> Borrowed:
        """Return a socket view of a copy of the caller's descriptor, of any type. Pass it to `release` when done."""
        copy = self.copy(call, as_int(number))
        try:
            return view(copy)
        except OSError:  # no descriptor is available for the view
            os.close(copy)
            raise

    @contextmanager
    def socket_of(self, call: Call) -> Iterator[Borrowed]:
        """Borrow the call's first argument for a `with` block. Frequent calls use `borrow`, which is faster."""
        sock = self.borrow(call, call.a0)
        try:
            yield sock
        finally:
            release(sock)

    def owns(self, sock: View | _socket.socket) -> bool:
        """Return whether a socket belongs to the program's own namespace, rather than to the host's or a nested one."""
        return namespace_of(sock) == self._namespace

    # A signal ends a trapped call immediately, and the program then reuses that memory. Data that was read may be
    # something else, and a write may corrupt it. So every access checks that the call is still pending.

    def read(self, call: Call, address: int, length: int) -> bytes:
        """Read exactly `length` bytes. Raises OSError: EFAULT for a bad address, ENOENT if the call was cancelled."""
        data = procmem.read(call.tid, address, length)
        if not self.generator.valid(call):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))
        return data

    def read_value(self, call: Call, address: int, length: int) -> bytes:
        """Read a value for setsockopt(2). If the mapping ends early, an int suffices: most options need no more."""
        try:
            return self.read(call, address, length)
        except OSError:
            available = -address % mmap.PAGESIZE
            if not _INT_SIZE <= available < length:
                raise
            return self.read(call, address, available)

    def write(self, call: Call, address: int, data: bytes, address2: int = 0, data2: bytes = b"") -> None:
        """Write to one or two places in the caller's memory. Raises OSError, as `read` does."""
        self.generator.write(call, address, data, address2, data2)

    def write_sized(self, call: Call, address: int, size_address: int, data: bytes) -> None:
        """Write an address as the kernel does: truncated to the caller's buffer, with the true size written back."""
        size = as_int(int.from_bytes(procmem.read(call.tid, size_address, 4), "little"))
        if size < 0:
            raise Failure(errno.EINVAL)
        self.write(call, address, data[:size], size_address, len(data).to_bytes(4, "little"))

    def status_flags(self, call: Call, number: int) -> int:
        """Return the open flags of the caller's descriptor, including O_NONBLOCK and O_CLOEXEC."""
        return procfs.open_flags(self.description(call, number))

    def description(self, call: Call, number: int) -> bytes:
        """Return the fdinfo of the caller's descriptor (linux/process/procfs.py)."""
        key = (call.tid, number)
        file = self._fdinfo.get(key)
        if file is not None:
            try:
                return procfs.description(file)
            except FileNotFoundError:  # that thread has exited, and its id was reused
                os.close(self._fdinfo.pop(key))
        return procfs.description(self._fdinfo_file(*key))

    def _fdinfo_file(self, tid: int, number: int) -> int:
        """Return the fdinfo file of a thread's descriptor from the cache, opening it if necessary."""
        if (file := self._fdinfo.get((tid, number))) is None:
            file = self._fdinfo[tid, number] = procfs.open_fdinfo(tid, number)
            if len(self._fdinfo) > MAX_FDINFO_FILES:
                os.close(self._fdinfo.pop(next(iter(self._fdinfo))))
        return file

    def group(self, tid: int) -> int:
        """Return the process id of a thread."""
        if (pid := self._groups.get(tid)) is None:
            pid = self._groups[tid] = pidfd.thread_group(tid)
        return pid

    def has_no_duplicates(self, ours: int) -> bool:
        """Return whether a socket is known to have no descriptors but the caller's and `ours`, a copy of that."""
        reading = None if self._reader is None else self._reader.read(ours)
        return reading is not None and reading.references == 2

    def descriptors_of(self, call: Call, inode: int) -> list[int]:
        """Return the numbers at which the caller has a socket. This goes through all its descriptors."""
        links, wanted = procfs.links(call.tid), f"socket:[{inode}]"
        if len(links) >= CROWDED:
            self._slow_paths.note(DUPLICATES)
        return [number for number, link in links.items() if link == wanted]

    def holders(self, call: Call, inode: int) -> list[tuple[int, int]]:
        """Return (process, number) for every descriptor of a socket, in all processes of the program."""
        link = f"socket:[{inode}]"
        group = self.group(call.tid)
        descriptors = [(group, n) for n in self.descriptors_of(call, inode)]
        for pid in namespace_processes.of(procfs.network_namespace(call.tid)):
            if pid != group:
                descriptors += [(pid, n) for n in procfs.descriptors_of_kind(pid, link)]
        return descriptors

    def _processes(self) -> list[int]:
        return namespace_processes.of(namespace.of_socket(self.diag.fileno()))

    def threads(self) -> list[int]:
        """Return every thread in the program's network namespace."""
        netns = namespace.of_socket(next(iter(self.acceptors.values())).fileno())
        processes = (pid for pid in procfs.processes() if program_cgroup.namespace_of(pid) == netns)
        return [tid for pid in processes for tid in procfs.threads(pid)]

    def port_range(self) -> int:
        """Return an open file that shows the program's ephemeral port range."""
        if self._port_range < 0:
            self._port_range = open_range(next(iter(self.acceptors.values())).fileno())
        return self._port_range

    # options set before connect() ---------------------------------------------------------------------

    def touch(self, cookie: int, level: int, name: int) -> None:
        """Remember that an option was set on an unconnected socket."""
        self.touched.setdefault(cookie, set()).add((level, name))
        if len(self.touched) > MAX_TRACKED_SOCKETS:
            self.touched.popitem(last=False)
            self.on_touched_evicted()
        self.on_touch(cookie, level, name)

    def touched_options(self, cookie: int, sock: Borrowed) -> dict[tuple[int, int], bytes]:
        """Return the current values of the options that `touch` recorded for a socket, and forget the record."""
        return read_options(sock, self.touched.pop(cookie, ()))

    # answers ----------------------------------------------------------------------------------------

    # These are sent after the current event (`trap.answering.answers`).

    def reply(self, call: Call, value: int = 0, then: Callable[[bool], object] | None = None) -> None:
        """Answer with a value. `then` is told whether the thread was still waiting for it."""
        answers.queued.append(partial(self._send, call, value, 0, then))

    def answer(self, call: Call, code: int) -> None:
        """Answer with an errno, or with success if it is 0."""
        if code == errno.EINPROGRESS and call.nr == NR.getsockopt:
            code = 0  # SO_ERROR has continued an interrupted connect, and has no value for one in progress
        answers.queued.append(partial(self._send, call, 0, code, None))

    def proceed(self, call: Call) -> None:
        """Let the kernel execute the call. That is safe for non-sockets, and in the program's empty namespace."""
        answers.queued.append(partial(self._send_proceed, call))

    def _send(self, call: Call, value: int, code: int, then: Callable[[bool], object] | None) -> None:
        is_delivered = self.generator.reply(call, value, code)
        if not is_delivered:
            self.interruptions.note(call, code)
        if then is not None:
            then(is_delivered)

    def _send_proceed(self, call: Call) -> None:
        if not self.generator.proceed(call):
            self.interruptions.note(call)

    def replace(self, call: Call, ours: int, number: int, cloexec: bool) -> None:
        self.generator.replace(call, ours, number, cloexec)

    def exchange(self, call: Call, number: int, old: int, new: int, *, is_single: bool = False) -> None:
        """Replace `old` by `new` at the caller's `number`, at its duplicates in that process, and in its epolls.

        `is_single` is the result of `has_no_duplicates` from before we made further copies of `old`.
        """
        numbers = [number]
        if not is_single and not self.has_no_duplicates(old):
            numbers += [n for n in self.descriptors_of(call, os.fstat(old).st_ino) if n != number]
        flags = [bool(self.status_flags(call, n) & os.O_CLOEXEC) for n in numbers]
        for n, cloexec in zip(numbers, flags, strict=True):
            self.replace(call, new, n, cloexec)
            # The epolls come second, because a signal may cancel the call. Our copy of `old` keeps its items alive.
            self.epolls.move(call, n, old, new)


def as_int(value: int) -> int:
    """Convert a system call argument to a signed 32-bit int, as the kernel does."""
    value &= 0xFFFFFFFF
    return value - (1 << 32) if value & 0x80000000 else value
