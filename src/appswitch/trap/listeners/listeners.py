"""Tracks a worker's listeners, from listen() until the program closes them.

listen() replaces the program's TCP socket (the *native* one) by a Unix listener, adds a row to the service table, and
may open a *real port*: a TCP port of the host for clients on other hosts. Sockets are identified by SO_COOKIE.

close() is never trapped. inotify reports it where a delay would matter, as in a cluster (`watch_for_close`), and a
sweep after trapped calls asks the kernel which listeners still exist. The worker keeps no copy of a listener, because
that would keep it open. Only a blocked accept() does, as without AppSwitch, and another process that has the native
socket (`shared_listeners`).
"""

import errno
import itertools
import logging
import os
import re
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache, partial
from itertools import islice
from typing import Final

from appswitch.control.channel import messages
from appswitch.linux.events.acceptor import Acceptor
from appswitch.linux.sockets import sock_diag, wrapped
from appswitch.linux.sockets.view import View, view
from appswitch.model.address import MAPPED, unpack
from appswitch.model.routing import balance
from appswitch.model.service import KERNEL_LISTENER, TCP, Service, instance_number, listener_path, program_of
from appswitch.model.states import DOWN, UP
from appswitch.peer.hosts import Hosts
from appswitch.table.codec import service_key
from appswitch.table.store import Table
from appswitch.trap import options
from appswitch.trap.addresses.reserved_ports import ReservedPorts, cookie_in, key_of
from appswitch.trap.answering.waiting_calls import PendingCalls
from appswitch.trap.events import NOBODY, Events
from appswitch.trap.inbound import real_port
from appswitch.trap.inbound.real_port import RealPorts
from appswitch.trap.inspection.close_watch import CloseWatch
from appswitch.trap.listeners import listener_options, orphans, shared_listeners, visible_listeners
from appswitch.trap.listeners.accepting import BlockedAccepts
from appswitch.trap.listeners.shutdown_watch import ShutdownWatch
from appswitch.trap.listeners.user_counts import UserCounts
from appswitch.trap.program import Failure, TrappedProgram, cookie_of
from appswitch.trap.sockets import Listener, release_port
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.util.limits.bounded_dict import BoundedDict
from appswitch.util.limits.log_limiter import LogLimiter

log = logging.getLogger("appswitch.worker")

#: Seconds from a trapped call to the next sweep for closed listeners. In a cluster, sweeps also run without calls.
SWEEP_AFTER = 1.0
#: With this many new listeners since the last sweep, one runs immediately: a program may open and close them quickly.
_SWEEP_THRESHOLD = 128
#: The minimum seconds between sweeps for a user who is at the limit, and who may retry in a loop.
_MIN_SWEEP_INTERVAL = 0.1
#: Closed listeners are dropped in batches of this size, a millisecond or two each, so that calls are served in between.
DROP_BATCH = 16
#: An inode that was evicted is found again, by a listing of all listeners.
_MAX_CACHED_INODES = 16_384
_PATH = re.compile("l/[0-9a-f]{7,}")


def is_replacement(sock: View) -> bool:
    """Return whether a socket is a Unix listener that stands for a TCP listener. No program's own path looks alike."""
    if sock.getsockopt(socket.SOL_SOCKET, socket.SO_DOMAIN) != socket.AF_UNIX:
        return False
    name = sock.getsockname()
    return isinstance(name, str) and _PATH.fullmatch(name) is not None


def _is_bound(path: str) -> bool | None:
    """Return whether a Unix stream socket is open at this file, or None if that is unknown. It notices nothing."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
        return {errno.EPROTOTYPE: True, errno.ECONNREFUSED: False}.get(probe.connect_ex(path))


class Listeners:
    """The listeners of this worker's programs, and other workers' listeners that were passed to these programs.

    `on_readable` is called when a listener with blocked calls has a connection, or was shut down. `changed` is called
    when a row has been added to the table or removed. `new_acceptor` is passed to `RealPorts`.
    """

    def __init__(
        self,
        table: Table,
        events: Events,
        pending: PendingCalls,
        supervisor: SupervisorLink,
        diag: socket.socket,
        hosts: Hosts,
        *,
        per_user: int,
        user_counts: UserCounts,
        on_readable: Callable[[Listener], object],
        new_acceptor: Callable[[Listener], Acceptor],
        changed: Callable[[Service], None],
    ) -> None:
        """`per_user` limits each user's listeners in all workers. It exempts root and the switch's owner."""
        self._per_user, self._unlimited = per_user, {0, os.geteuid()}
        self._count_by_user: Counter[int] = Counter()
        self._user_counts = user_counts
        self._log_limiter = LogLimiter()
        #: The inodes of any worker's listeners, by cookie. Reading a queue's length takes both.
        self.inodes = BoundedDict[int, int](_MAX_CACHED_INODES)
        self._table = table
        self._instances = itertools.count(time.monotonic_ns() & 0xFFFFFF)
        self._events = events
        self.reserved_ports = ReservedPorts(events, pending, supervisor)
        self.shared: Final = shared_listeners.SharedListeners(events, supervisor, self._drop_if_closed)
        self._supervisor = supervisor
        self.real_ports = RealPorts(table, events, hosts, new_acceptor, self.reserved_ports.store)
        self.changed = changed
        self._closes = CloseWatch(events, self._on_close)
        self.shutdowns: Final = ShutdownWatch(events, diag, self._on_shutdown)
        #: Called in each sweep, which is shortly after calls that may have made connections.
        self.on_sweep: list[Callable[[], object]] = []
        #: Whether sweeps continue without trapped calls, because a component needs to notice each close promptly.
        self.sweep_continuously = False
        self._diag = diag
        self._hosts = hosts
        self._by_cookie: Final[dict[int, Listener]] = {}
        #: Guests are listeners that our programs have, but that belong to other workers' programs or to none.
        self._guests: dict[int, Listener] = {}
        #: The listeners by the cookie of the native socket or shut-down listener that they replaced: dups may remain.
        self._natives: dict[int, Listener] = {}
        #: Our own listeners by program, port and cookie; and they and the guests by the path of their Unix socket.
        self._by_port: dict[int, dict[int, dict[int, Listener]]] = {}
        self._by_path: dict[str, Listener] = {}
        self._sweeping = False
        self._sweep_threshold, self._limit_swept_at = _SWEEP_THRESHOLD, -_MIN_SWEEP_INTERVAL
        #: Closed listeners that have not been dropped yet.
        self._closed: dict[int, Listener] = {}
        self._dropping = False
        self.accepting: Final = BlockedAccepts(events, pending, self._all, on_readable)
        self.get = self._by_cookie.get
        self.replacement_for = self._natives.get

    # lookup -----------------------------------------------------------------------------------------

    def of(self, cookie: int, sock: View) -> Listener | None:
        """Return the listener for this socket, even if another worker's program passed it on."""
        listener = self._by_cookie.get(cookie)
        if listener is None and (listener := self._guests.get(cookie)) is None and is_replacement(sock):
            return self._add_guest(cookie)
        return listener

    def known(self, cookie: int) -> Listener | None:
        """Return the listener or guest with this cookie."""
        return self._by_cookie.get(cookie) or self._guests.get(cookie)

    def on_port(self, program: TrappedProgram, port: int) -> list[Listener]:
        """Return the listeners on a port of the program's network namespace."""
        return [item for number in program.members for item in self._by_port.get(number, {}).get(port, {}).values()]

    def at_path(self, path: str) -> Listener | None:
        return self._by_path.get(path)

    def _all(self) -> Iterator[Listener]:
        yield from self._by_cookie.values()
        yield from self._guests.values()

    def _add_guest(self, cookie: int) -> Listener | None:
        """Register a socket as a guest if it is another worker's listener, or has outlived its program."""
        # The supervisor may be moving the row out of the table or back into it.
        if (row := self.row_of(cookie) or orphans.read(".", cookie) or self.row_of(cookie)) is None:
            return None
        listener = self._guests[cookie] = self._from_row(row)
        return listener

    def row_of(self, cookie: int) -> Service | None:
        """Return the row of any worker's listener."""
        stored = listener_options.last_row(cookie)
        if stored is not None and (row := self._table.service(service_key(stored))) and row.cookie == cookie:
            return row
        return next((row for row in self._table.services(proto=TCP) if row.cookie == cookie), None)

    def claim(self, program: TrappedProgram) -> None:
        """Ask the supervisor to give the program the rows of the listeners that older programs have passed to it."""
        self._supervisor.send(messages.ClaimListeners(program.number))

    def _from_row(self, row: Service, native: int = -1) -> Listener:
        family = socket.AF_INET if row.bound.startswith(MAPPED) and not row.dual else socket.AF_INET6
        native_cookie = cookie_of(view(native)) if native >= 0 else 0
        row = replace(row, state=UP)  # here the state only says whether it listens; the table has its health
        listener = Listener(row.cookie, native_cookie, row.program, family, (row.bound, row.port), row, native)
        self._watch(listener)
        return listener

    def _watch(self, listener: Listener) -> None:
        self._by_path[listener.row.listener] = listener
        self.accepting.watch(listener)

    def _unwatch(self, listener: Listener) -> None:
        if self._by_path.get(listener.row.listener) is listener:
            del self._by_path[listener.row.listener]
        self.accepting.unwatch(listener)

    # adding -----------------------------------------------------------------------------------------

    @contextmanager
    def within_limit(self, program: TrappedProgram) -> Iterator[None]:
        """Let the block add a listener. Raises Failure(ENOBUFS) if the program's user has reached the limit."""
        try:
            self._check_limit(program.identity.uid)
            yield
        finally:
            self._user_counts.release_slot()

    def _check_limit(self, uid: int) -> None:
        if len(self._by_cookie) >= self._sweep_threshold:
            self._forget_closed()
        if uid in self._unlimited or self._take_slot(uid):
            return
        now = time.monotonic()
        if now - self._limit_swept_at >= _MIN_SWEEP_INTERVAL:
            self._limit_swept_at = now
            self._forget_closed()
            self.drop(*islice((item for item in self._closed.values() if item.row.uid == uid), DROP_BATCH))
            self._user_counts.remove_closed(uid, self.live)
            if self._take_slot(uid):
                return
        if self._log_limiter.should_log(uid, "limit", now):
            log.warning("user %d has %d listeners, which is the limit (--per-user)", uid, self._per_user)
        raise Failure(errno.ENOBUFS)

    def _take_slot(self, uid: int) -> bool:
        """Count one more listener of a user, and return whether that is within the limit."""
        return self._count_by_user[uid] < self._per_user and self._user_counts.take_slot(uid) <= self._per_user

    def new_instance(self, program: TrappedProgram) -> int:
        """Return a number for a new listener. Serials wrap around, so those of open listeners are skipped."""
        numbers = (instance_number(program.number, serial) for serial in self._instances)
        return next(number for number in numbers if listener_path(number) not in self._by_path)

    def add(self, listener: Listener) -> None:
        """Register a program's new listener. Its row is not in the table yet."""
        self._register(listener)
        self._watch(listener)
        self.real_ports.open(listener)
        listener_options.persist(listener)
        listener_options.publish(listener)
        self.sweep_soon()

    def republish_options(self, listener: Listener) -> None:
        """Publish the options of a listener whose row other workers may have used already."""
        listener_options.publish(listener)
        if listener.defer_seconds:
            self.require_tcp(listener)
        with suppress(OSError):  # the disk is full, so its connections may be slow, or be queued early
            self._table.advance_version(listener.row.vip)

    def require_tcp(self, listener: Listener) -> None:
        """Record in the service table that a listener takes no Unix pairs."""
        try:
            self.change_row(listener, replace(listener.row, transport=options.TCP))
        except OSError as error:
            log.warning("port %d of program %d may still get Unix pairs: %s", listener.name[1], listener.program, error)

    def change_row(self, listener: Listener, row: Service) -> None:
        """Give a listener of this worker another row. Raises OSError, and then changes nothing."""
        if row != listener.row and self._by_cookie.get(listener.cookie) is listener:
            if row.state == UP:
                self._table.put_service(row)
            listener.row = row
            self.changed(row)

    def watch_for_close(self, listener: Listener, fd: int, *, is_urgent: bool) -> None:
        """Notice the close of the Unix listener `fd` at once if that `is_urgent`, or if it has a real port.

        Until then, a port of the host goes on accepting for the listener, and `lsof` goes on naming its process.
        """
        if self._hosts.node.host or is_urgent:
            self._closes.add(fd, listener.cookie)

    def _on_close(self, cookie: int) -> None:
        if (listener := self._by_cookie.get(cookie)) is not None:
            self.drop(listener)

    def _on_shutdown(self, *listeners: Listener) -> None:
        """Withdraw listeners that were shut down, and reset their queues. Their programs may listen() again."""
        stopped = [listener for listener in listeners if listener.row.state == UP]
        self.withdraw(*stopped)
        for listener in stopped:
            self.shutdowns.find_and_reset(listener)

    def _drop_if_closed(self, listener: Listener) -> None:
        self.accepting.has_waiters(listener)  # a cancelled accept() must not keep it open
        if not self._still_open([listener]):
            self.drop(listener)
        self.sweep_soon()

    def _register(self, listener: Listener) -> None:
        self._by_cookie[listener.cookie] = self._natives[listener.native_cookie] = listener
        self._count_by_user[listener.row.uid] += 1
        if listener.row.uid not in self._unlimited:
            self._user_counts.add(listener.row.uid, listener.cookie)
        self._by_port.setdefault(listener.program, {}).setdefault(listener.name[1], {})[listener.cookie] = listener

    def mark_replacement(self, listener: Listener, old_cookie: int) -> None:
        """Note that a listener replaces the shut-down one with `old_cookie`."""
        listener.replaced_cookie = old_cookie
        self._natives[old_cookie] = listener

    def recover(self, program: TrappedProgram, stored: dict[str, list[int]], passed: int = 0) -> None:
        """Rebuild a program's listeners from the table after its worker died, or only the one that was `passed` to it.

        `stored` has the descriptors that the supervisor held. This worker now owns them.
        """
        live = self.live()
        inodes = cache(partial(sock_diag.unix_listener_inodes, self._diag))
        for row in self._table.services(program.number, TCP):
            is_own = program_of(row.instance) == program.number or key_of(row.cookie) in stored
            if not (row.cookie == passed if passed else is_own):
                continue  # the supervisor's message about it is still to come
            if (previous := self._by_cookie.get(row.cookie)) is not None:
                if previous.program == program.number:
                    continue
                self._closed.pop(row.cookie, None)
                self.drop(previous)  # its program has exited, and it has a new row
            fds = stored.pop(key_of(row.cookie), [])
            listener = self._own(row, wrapped.unwrap(fds[0]) if fds else -1)
            listener.is_stored_wrapped = visible_listeners.can_inspect_switch(program)
            listener.host_ports = program.options.host_ports(row.port)
            self.real_ports.inherit(listener, fds[1:])
            self._register(listener)
            if row.cookie not in live:
                self.drop(listener)
            else:
                self._recover_options(listener)
                self.reserved_ports.move_into(program, listener)
                self.real_ports.resume(listener)
                if row.transport != KERNEL_LISTENER and row.cookie in inodes():
                    self.shutdowns.recover(program, listener, inodes()[row.cookie])
        self._recover_shut_down(stored, live)
        for cookie, fd in shared_listeners.take_stored(stored).items():
            self.shared.recover(program, cookie, self.get(cookie), fd)
        # The rest belongs to an unanswered listen(), which will be repeated, or to a closed listener.
        for key, (native_fd, *others) in stored.items():
            if self.row_of(cookie_in(key)) is not None:  # or it has just passed to another program
                for fd in (native_fd, *others):
                    os.close(fd)
                continue
            with socket.socket(fileno=wrapped.unwrap(native_fd)) as native:
                self.reserved_ports.forget(key, program.number, native.getsockname()[1])
                if shared_listeners.find_holder(program, os.fstat(native.fileno()).st_ino) is None:
                    visible_listeners.hide(native.fileno())
            listener_options.forget(cookie_in(key))
            if others:  # the real port, and its replay-protection state
                real_port.close(others.pop(0))
            for fd in others:
                os.close(fd)
        self.sweep_soon()

    def _recover_options(self, listener: Listener) -> None:
        listener_options.recover(listener)
        listener_options.persist(listener)
        if listener.replaced_cookie:
            self.mark_replacement(listener, listener.replaced_cookie)

    def _recover_shut_down(self, stored: dict[str, list[int]], live: dict[int, bool]) -> None:
        """Take from `stored` the listeners that were shut down. They have no row, but may listen() again."""
        for cookie in [cookie for cookie, is_up in live.items() if not is_up] if stored else ():
            if key_of(cookie) in stored and (row := listener_options.last_row(cookie)) is not None:
                native, *closed_real_port = stored.pop(key_of(cookie))
                for fd in closed_real_port:
                    os.close(fd)
                listener = self._from_row(row, wrapped.unwrap(native))
                listener.row = replace(row, state=DOWN, real=("", 0), epoch=b"")
                self._register(listener)
                self._recover_options(listener)
                listener_options.withdraw(cookie)

    def _own(self, row: Service, native: int) -> Listener:
        """Return the record for a row that this worker takes over. A guest's is reused, because calls wait on it."""
        if (listener := self._guests.pop(row.cookie, None)) is None:
            return self._from_row(row, native)
        if listener.row.state == DOWN:
            self.real_ports.lingering.close_at(listener.row.real[1])
        self._by_path.pop(listener.row.listener, None)
        self._by_path[row.listener] = listener
        listener.row, listener.program, listener.name = replace(row, state=UP), row.program, (row.bound, row.port)
        listener.native, listener.native_cookie = native, cookie_of(view(native)) if native >= 0 else 0
        listener.accepted_by.clear()
        listener.admitted.clear()
        return listener

    def reopen(self) -> None:
        """Reopen all real ports, because this host joined or left a cluster, or changed its address."""
        for listener in self._by_cookie.values():
            if listener.row.state == UP:
                self.real_ports.reopen(listener)
        self.sweep_soon()

    def check_balance(self, row: Service) -> None:
        """Log a warning if a new instance asks for another balancing method. The first instance's method wins."""
        others = self._table.lookup(row.vip, row.port)[0]
        if others and (method := balance.method(others)) != row.balance:
            log.warning(
                "%s:%s is balanced by %s, as its first instance asked; --balance %s of program %s is ignored",
                row.name or unpack(row.vip),
                row.port,
                method,
                row.balance,
                row.program,
            )

    # removing ---------------------------------------------------------------------------------------

    def drop(self, *listeners: Listener) -> None:
        """Remove the rows, files, watches and descriptor copies of listeners that their programs have closed."""
        removed = [listener for listener in listeners if self._by_cookie.pop(listener.cookie, None) is not None]
        for listener in removed:
            self._unregister(listener)
            if listener.row.uid not in self._unlimited:
                self._user_counts.remove(listener.row.uid, listener.cookie)
            if listener.cookie not in self._guests:
                self.accepting.fail_all(listener)
                self._unwatch(listener)
        self.withdraw(*removed)
        for listener in removed:
            if listener.native >= 0:
                release_port(listener.native)
                os.close(listener.native)
                listener.native = -1
            listener_options.forget(listener.cookie)
            self.reserved_ports.forget(key_of(listener.cookie), listener.program, listener.name[1])

    def _unregister(self, listener: Listener) -> None:
        self.shared.release(listener)
        self.shutdowns.remove(listener)
        self._count_by_user[listener.row.uid] -= 1
        ports, port = self._by_port[listener.program], listener.name[1]
        del ports[port][listener.cookie]
        if not ports[port]:
            del ports[port]
        if not ports:
            del self._by_port[listener.program]
        self._natives.pop(listener.native_cookie, None)
        self._natives.pop(listener.replaced_cookie, None)

    def release(self, cookie: int, programs: Mapping[int, TrappedProgram]) -> None:
        """Let go of a listener that now belongs to another program. Its row, file and real port stay."""
        if (listener := self._by_cookie.pop(cookie, None)) is None:
            return
        self._unregister(listener)
        self._closed.pop(cookie, None)
        self._guests[cookie] = listener
        self.real_ports.release(listener)
        if listener.native >= 0:
            # In a container, the successor may share the network namespace, and then goes on using this socket.
            if (program := programs.get(listener.program)) is not None and program.container is None:
                visible_listeners.hide(listener.native)
            os.close(listener.native)
            listener.native = -1
        self.changed(listener.row)

    def _drop_in_batches(self, listeners: Iterable[Listener]) -> None:
        self._closed |= {listener.cookie: listener for listener in listeners}
        if self._closed and not self._dropping:
            self._drop_batch()

    def _drop_batch(self) -> None:
        batch = [self._closed.pop(cookie) for cookie in list(islice(self._closed, DROP_BATCH))]
        self._dropping = bool(self._closed)
        if self._dropping:
            self._events.call_later(0, self._events.owned_by(NOBODY, self._drop_batch))
        self.drop(*batch)

    def withdraw(self, *listeners: Listener) -> None:
        """Make listeners unreachable, by removing their rows, files and real ports."""
        up = [listener for listener in listeners if listener.row.state == UP]
        try:
            self._table.delete_services([listener.row for listener in up])
        except OSError as error:  # the disk is full; the rows are removed with their programs
            log.warning("the row of a closed listener cannot be removed yet: %s", error)
        for listener in up:
            listener.row = replace(listener.row, state=DOWN)
            self.real_ports.retire(listener)
            if listener.native >= 0:
                with suppress(OSError):  # it must not take connections for the program's other listeners
                    view(listener.native).shutdown(socket.SHUT_RDWR)
            listener_options.withdraw(listener.cookie)
            with suppress(FileNotFoundError):
                os.unlink(listener.row.listener)
            self.changed(listener.row)

    def refused(self, row: Service) -> None:
        """Remove a row whose listener has refused a connect."""
        if (listener := self._by_cookie.get(row.cookie)) is None:
            self._table.delete_services([row])
        elif self._still_open([listener]):
            self._on_shutdown(listener)
        else:
            self.drop(listener)

    def is_queue_full(self, cookie: int) -> bool:
        """Return whether any worker's listener has a full queue. After an error it has not, so no port stays paused."""
        with suppress(OSError):
            if cookie not in self.inodes:
                self.inodes[cookie] = sock_diag.unix_listener_inodes(self._diag).get(cookie, 0)
            inode = self.inodes[cookie]
            return bool(inode) and sock_diag.is_unix_queue_full(self._diag, inode, cookie)
        return False

    def remove_if_closed(self, row: Service) -> bool:
        """Remove the row of any worker's listener that has closed, without connecting to it. Return whether it has."""
        if is_closed := not _is_bound(row.listener):
            self.refused(row)
        return is_closed

    def drop_closed(self, program: TrappedProgram, port: int) -> bool:
        """Drop the program's closed listeners on a port now. Returns whether any had the port, or still has it."""
        still_reserved = self.reserved_ports.is_reserved(program, port)
        if not (on_port := self.on_port(program, port)):
            return still_reserved
        for listener in on_port:
            self.accepting.has_waiters(listener)  # a cancelled accept() must not keep it open
            self.shared.check(listener.cookie)
        still_open = self._still_open(on_port)
        closed = [listener for listener in on_port if listener.cookie not in still_open]
        self.drop(*closed)
        return still_reserved or bool(closed)

    def drop_program(self, program: TrappedProgram) -> None:
        """Drop the listeners of a program whose last process has exited."""
        self.accepting.forget_program(program)
        listeners = self.of_program(program)
        self._guests |= {item.cookie: item for item in listeners if item.waiting}  # a successor has just received it
        self._drop_in_batches(listeners)

    def of_program(self, program: TrappedProgram) -> list[Listener]:
        return [item for items in self._by_port.get(program.number, {}).values() for item in items.values()]

    def _still_open(self, listeners: list[Listener]) -> set[int]:
        """Return the cookies of those that some process has. All of the host's are listed only if a file is gone."""
        answers = {listener.cookie: _is_bound(listener.row.listener) for listener in listeners}
        if None in answers.values():
            return answers.keys() & self.live()
        return {cookie for cookie, is_bound in answers.items() if is_bound}

    def live(self) -> dict[int, bool]:
        """Return the cookies of all open Unix listeners, each with False if it was shut down."""
        return sock_diag.unix_listeners(self._diag)

    def sweep_soon(self) -> None:
        if not self._sweeping:
            self._sweeping = True
            self._events.call_later(SWEEP_AFTER, self._events.owned_by(NOBODY, self._sweep))

    def _sweep(self) -> None:
        self._sweeping = False
        for callback in self.on_sweep:
            callback()
        if not self._by_cookie and not self._guests:
            return
        self.accepting.forget_cancelled()
        self.shared.check_all()
        self._forget_closed()
        if self._hosts.node.host or self.sweep_continuously:
            self.sweep_soon()  # other hosts must also learn of a close that inotify has not reported

    def _forget_closed(self) -> None:
        try:
            live = self.live()
        except OSError:  # the next sweep retries
            return
        for guest in [guest for guest in self._guests.values() if guest.cookie not in live]:
            del self._guests[guest.cookie]
            self._unwatch(guest)
        closed = [listener for cookie, listener in self._by_cookie.items() if cookie not in live]
        shut_down = [listener for cookie, listener in self._by_cookie.items() if live.get(cookie) is False]
        self._on_shutdown(*shut_down)
        self._drop_in_batches(closed)
        self._sweep_threshold = 2 * (len(self._by_cookie) - len(self._closed)) + _SWEEP_THRESHOLD
