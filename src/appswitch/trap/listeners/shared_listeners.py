"""Keeps a listener open for the processes that still have the socket that it has replaced (the *original*).

listen() can replace the descriptors of its own process only. The parent of `uvicorn --reload` keeps the original, and
natively that goes on listening between two children. So the worker keeps the Unix listener open on behalf of such
processes, and gives it to them at their first listen() or accept().

The original reserves the port meanwhile, and the worker keeps no copy of it, so that its last close() raises an event.
The listener's own TCP socket (`Listener.native`) is an unbound one, which takes the port after that. In case the event
is missing, the holders are also checked in each sweep, before a bind() to the port, and when a client connects.

The next worker's copy waits in the queue of a socket that the supervisor holds. Unlike a copy in the supervisor itself,
the worker can close that one at once.
"""

import os
import select
import socket
import struct
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field

from appswitch.linux import libc
from appswitch.linux.isolation import namespace, other_namespace
from appswitch.linux.process import pidfd
from appswitch.linux.sockets.fd_passing import send_with_fds
from appswitch.linux.sockets.tcp import reset_on_close
from appswitch.linux.sockets.view import View, view
from appswitch.peer import handoff
from appswitch.trap.addresses.link_local import encode_name
from appswitch.trap.addresses.reserved_ports import reserve_with
from appswitch.trap.answering import answers
from appswitch.trap.events import Events
from appswitch.trap.inspection import socket_descriptors
from appswitch.trap.inspection.close_watch import CloseWatch
from appswitch.trap.inspection.socket_descriptors import Descriptor
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.supervisor_link import SupervisorLink

_PREFIX = "shared-"
#: The message that carries the next worker's copy: the original's inode.
_MESSAGE = struct.Struct("=Q")
#: Seconds after a client's arrival until the queue is examined and watched again.
_ARRIVAL_INTERVAL = 0.05


@dataclass(slots=True)
class _Shared:
    """A listener with our descriptor of it, the socket that has the next worker's, and a holder of the original."""

    program: TrappedProgram
    listener: Listener
    fd: int
    store: socket.socket
    inode: int
    holder: Descriptor | None
    arrival_watch: ExitStack = field(default_factory=ExitStack)


def take_stored(stored: dict[str, list[int]]) -> dict[int, int]:
    """Remove this module's sockets from a program's stored descriptors, and return them by their listeners' cookies."""
    return {int(key.removeprefix(_PREFIX)): stored.pop(key)[0] for key in list(stored) if key.startswith(_PREFIX)}


def find_holder(program: TrappedProgram, inode: int, except_pid: int = 0) -> Descriptor | None:
    """Return a descriptor of the socket with this inode in one of the program's processes, or None."""
    sockets = socket_descriptors.sockets_in(namespace.of_socket(program.diag.fileno()))
    return next((holder for found, holder in sockets if found == inode and holder.pid != except_pid), None)


def detach_original(listener: Listener) -> None:
    """Replace a new listener's copy of the original with an unbound socket, before the supervisor gets a copy."""
    with suppress(OSError), other_namespace.socket_beside(listener.native, listener.family) as unbound:
        owner = os.fstat(listener.native)
        os.fchown(unbound.fileno(), owner.st_uid, owner.st_gid)  # SO_REUSEPORT compares the users
        os.dup2(unbound.fileno(), listener.native, inheritable=False)
        listener.replaced_cookie = listener.native_cookie


class SharedListeners:
    """The listeners that a worker keeps open. `on_release` gets one whose original has been closed."""

    def __init__(self, events: Events, supervisor: SupervisorLink, on_release: Callable[[Listener], object]) -> None:
        self._events = events
        self._supervisor = supervisor
        self._on_release = on_release
        self._by_cookie: dict[int, _Shared] = {}
        #: The listeners that were kept open, and have yet to take their port from the original.
        self._unreserved: dict[int, _Shared] = {}
        self._closes = CloseWatch(events, self.check)

    def add(self, program: TrappedProgram, listener: Listener, fd: int, inode: int, holder: Descriptor) -> None:
        """Keep a copy of the Unix listener `fd` for as long as a process has the original with this inode."""
        store, sender = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        with sender:
            send_with_fds(sender, _MESSAGE.pack(inode), [fd])
        shared = _Shared(program, listener, os.dup(fd), store, inode, holder)
        self._supervisor.store(f"{_PREFIX}{listener.cookie}", program.number, [store.fileno()])
        self._start(shared)

    def recover(self, program: TrappedProgram, cookie: int, listener: Listener | None, store_fd: int) -> None:
        """Take ownership of a socket from `take_stored`. `listener` is None if it has been closed."""
        store = socket.socket(fileno=store_fd)
        if listener is not None:
            data, rights, _, _ = store.recvmsg(
                _MESSAGE.size, socket.CMSG_SPACE(4), socket.MSG_PEEK | socket.MSG_CMSG_CLOEXEC
            )
            if rights:
                (inode,) = _MESSAGE.unpack(data)
                _level, _type, packed_fd = rights[0]
                fd = int.from_bytes(packed_fd, "little")
                self._start(_Shared(program, listener, fd, store, inode, find_holder(program, inode)))
                return
        self._close_store(cookie, store)

    def copy(self, listener: Listener) -> int:
        """Return a new descriptor of the Unix listener, or -1 if it is not kept open."""
        return os.dup(self._by_cookie[listener.cookie].fd) if listener.is_shared else -1

    def check(self, cookie: int) -> None:
        """Let go of the listener with this cookie if no process has its original any more."""
        shared = self._by_cookie.get(cookie)
        if shared is not None and not (shared.holder and shared.holder.has(shared.inode)):
            shared.holder = find_holder(shared.program, shared.inode)
            if shared.holder is None:
                self.release(shared.listener)
                self._unreserved[cookie] = shared
                self._on_release(shared.listener)
        if (shared := self._unreserved.get(cookie)) is not None:
            with suppress(OSError):  # the original's close() has not finished, so the next check tries again
                if not _is_bound(shared.listener):
                    reserve_with(view(shared.listener.native), shared.program, shared.listener)
                del self._unreserved[cookie]

    def check_all(self) -> None:
        for cookie, shared in [*self._by_cookie.items(), *self._unreserved.items()]:
            self._events.owned_by(shared.program.number, self.check)(cookie)

    def attach_original(self, listener: Listener) -> None:
        """Undo `detach_original`, so that the listener's TCP socket has the port."""
        self.check(listener.cookie)
        if (shared := self._by_cookie.get(listener.cookie)) is not None and not _is_bound(listener):
            with _original(shared) as original:
                os.dup2(original.fileno(), listener.native, inheritable=False)

    def release(self, listener: Listener) -> None:
        """Close both copies of a listener, if it is kept open."""
        self._unreserved.pop(listener.cookie, None)
        if (shared := self._by_cookie.pop(listener.cookie, None)) is None:
            return
        listener.is_shared = False
        shared.arrival_watch.close()
        os.close(shared.fd)
        self._close_store(listener.cookie, shared.store)

    def _close_store(self, cookie: int, store: socket.socket) -> None:
        with store:
            store.recv(_MESSAGE.size)  # this discards the descriptor
        self._supervisor.forget(f"{_PREFIX}{cookie}")

    def _start(self, shared: _Shared) -> None:
        cookie = shared.listener.cookie
        shared.listener.is_shared = True
        self._by_cookie[cookie] = shared
        self._await_arrival(shared)
        with suppress(OSError), _original(shared) as original:
            self._closes.add(original.fileno(), cookie)
        self.check_after_call(cookie)

    def check_after_call(self, cookie: int) -> None:
        """Run `check` when the current handler has closed its copy of the original, and before it is answered."""
        answers.queued.appendleft(lambda: self.check(cookie))

    def _await_arrival(self, shared: _Shared) -> None:
        def on_arrival() -> None:
            shared.arrival_watch.close()
            accepts = shared.listener.accepts
            timer = self._events.call_later(_ARRIVAL_INTERVAL, lambda: self._examine_queue(shared, accepts))
            shared.arrival_watch.callback(self._events.cancel, timer)
            self.check(shared.listener.cookie)

        shared.arrival_watch.callback(self._events.on_readable(shared.fd, on_arrival))

    def _examine_queue(self, shared: _Shared, accepts_before: int) -> None:
        """Show a client that nobody has accepted to the processes that poll the original."""
        events = handoff.poll_now(shared.fd)
        if events & handoff.SHUTDOWN_EVENTS:
            return
        self._await_arrival(shared)
        with suppress(OSError), _original(shared) as original:
            is_readable = bool(events) and shared.listener.accepts == accepts_before
            _set_readable(shared.program, shared.listener, original, is_readable)


def _is_bound(listener: Listener) -> bool:
    return bool(view(listener.native).getsockname()[1])


@contextmanager
def _original(shared: _Shared) -> Iterator[View]:
    """Borrow the original from its holder. Raises OSError if that no longer has it."""
    if shared.holder is None or not shared.holder.has(shared.inode) or (copy := pidfd.copy_of(*shared.holder)) < 0:
        raise ProcessLookupError
    with libc.closing_fd(copy):
        if os.fstat(copy).st_ino != shared.inode:
            raise ProcessLookupError
        yield view(copy)


def _set_readable(program: TrappedProgram, listener: Listener, original: View, is_readable: bool) -> None:
    """Put an empty connection into the original's queue, or remove it. Raises OSError."""
    if handoff.poll_now(original.fileno()) != (0 if is_readable else select.POLLIN):
        return
    if is_readable:
        address = encode_name(program, original, listener.family, listener.name)
        program.connection_ports.add(listener.name[1])
        with other_namespace.socket_beside(listener.native, listener.family) as client:
            client.setblocking(False)
            libc.call("connect", client.fileno(), address, len(address))
    else:
        with socket.socket(fileno=original._accept()[0]) as accepted:  # type: ignore[attr-defined]
            reset_on_close(accepted)
