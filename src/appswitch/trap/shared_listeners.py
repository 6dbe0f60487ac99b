"""Keeps a listener open for the processes that still have the socket that it has replaced (the *original*).

listen() can replace the descriptors of its own process only. The parent of `uvicorn --reload` keeps the original, and
natively that goes on listening between two children. So the worker holds the Unix listener on behalf of such processes,
and gives it to them at their first listen() or accept(). It looks whether any is left when one exits, in each sweep,
before a bind() to the port, and when a client connects.

The next worker's copy waits in the queue of a socket that the supervisor holds. Unlike a copy in the supervisor itself,
the worker can close that one at once.
"""

from __future__ import annotations

import os
import select
import socket
import struct
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field

from appswitch.linux import libc, namespace, other_namespace
from appswitch.linux.fd_passing import send_with_fds
from appswitch.linux.view import view
from appswitch.peer import handoff
from appswitch.peer.tcp import reset_on_close
from appswitch.trap import socket_holders
from appswitch.trap.events import Events
from appswitch.trap.link_local import encode_name
from appswitch.trap.program import TrappedProgram
from appswitch.trap.socket_holders import Descriptor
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
    holder: Descriptor | None = None
    exit_watch: ExitStack = field(default_factory=ExitStack)
    arrival_watch: ExitStack = field(default_factory=ExitStack)


def take_stored(stored: dict[str, list[int]]) -> dict[int, int]:
    """Remove this module's sockets from a program's stored descriptors, and return them by their listeners' cookies."""
    return {int(key.removeprefix(_PREFIX)): stored.pop(key)[0] for key in list(stored) if key.startswith(_PREFIX)}


def find_holder(program: TrappedProgram, inode: int) -> Descriptor | None:
    return socket_holders.find(namespace.of_socket(program.diag.fileno()), program.engine is not None, inode)


class SharedListeners:
    """The listeners that a worker holds open. `on_release` is called when one may have been closed."""

    def __init__(self, events: Events, supervisor: SupervisorLink, on_release: Callable[[], object]) -> None:
        self._events = events
        self._supervisor = supervisor
        self._on_release = on_release
        self._by_cookie: dict[int, _Shared] = {}

    def add(self, program: TrappedProgram, listener: Listener, fd: int, inode: int, holder: Descriptor) -> None:
        """Hold a copy of the Unix listener `fd` for as long as a process has the original with this inode."""
        store, sender = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        with sender:
            send_with_fds(sender, _MESSAGE.pack(inode), [fd])
        shared = _Shared(program, listener, os.dup(fd), store, inode)
        self._supervisor.store(f"{_PREFIX}{listener.cookie}", program.number, [store.fileno()])
        self._start(shared, holder)

    def recover(self, program: TrappedProgram, cookie: int, listener: Listener | None, store_fd: int) -> None:
        """Take ownership of a socket from `take_stored`. `listener` is None if it has been closed."""
        store = socket.socket(fileno=store_fd)
        if listener is not None:
            data, rights, _, _ = store.recvmsg(
                _MESSAGE.size, socket.CMSG_SPACE(4), socket.MSG_PEEK | socket.MSG_CMSG_CLOEXEC
            )
            if rights:
                (inode,) = _MESSAGE.unpack(data)
                fd = int.from_bytes(rights[0][2], "little")
                self._start(_Shared(program, listener, fd, store, inode), find_holder(program, inode))
                return
        self._close_store(cookie, store)

    def copy(self, listener: Listener) -> int:
        """Return a new descriptor of the Unix listener, or -1 if it is not held."""
        return os.dup(self._by_cookie[listener.cookie].fd) if listener.is_shared else -1

    def check(self, listener: Listener) -> None:
        """Let go of a listener if no process has its original any more."""
        shared = self._by_cookie.get(listener.cookie)
        if shared is not None and not (shared.holder and shared.holder.has(shared.inode)):
            self._follow(shared, find_holder(shared.program, shared.inode))

    def check_all(self) -> None:
        for shared in list(self._by_cookie.values()):
            self.check(shared.listener)

    def release(self, listener: Listener) -> None:
        """Close both copies of a listener, if it is held."""
        if (shared := self._by_cookie.pop(listener.cookie, None)) is None:
            return
        listener.is_shared = False
        shared.exit_watch.close()
        shared.arrival_watch.close()
        os.close(shared.fd)
        self._close_store(listener.cookie, shared.store)
        self._on_release()

    def _close_store(self, cookie: int, store: socket.socket) -> None:
        with store:
            store.recv(_MESSAGE.size)  # this discards the descriptor
        self._supervisor.forget(f"{_PREFIX}{cookie}")

    def _start(self, shared: _Shared, holder: Descriptor | None) -> None:
        shared.listener.is_shared = True
        self._by_cookie[shared.listener.cookie] = shared
        self._await_arrival(shared)
        self._follow(shared, holder)

    def _follow(self, shared: _Shared, holder: Descriptor | None) -> None:
        """Watch for the exit of a holder, or release the listener if there is none."""
        shared.exit_watch.close()
        shared.holder = holder
        if holder is None:
            self.release(shared.listener)
            return
        with suppress(OSError):  # it has just exited, which the next check finds
            process = shared.exit_watch.enter_context(libc.closing_fd(os.pidfd_open(holder.pid)))
            shared.exit_watch.callback(self._events.on_readable(process, lambda: self.check(shared.listener)))

    def _await_arrival(self, shared: _Shared) -> None:
        def on_arrival() -> None:
            shared.arrival_watch.close()
            accepts = shared.listener.accepts
            timer = self._events.call_later(_ARRIVAL_INTERVAL, lambda: self._examine_queue(shared, accepts))
            shared.arrival_watch.callback(self._events.cancel, timer)
            self.check(shared.listener)

        shared.arrival_watch.callback(self._events.on_readable(shared.fd, on_arrival))

    def _examine_queue(self, shared: _Shared, accepts_before: int) -> None:
        """Show a client that nobody has accepted to the processes that poll the original."""
        events = handoff.poll_now(shared.fd)
        if events & handoff.SHUTDOWN_EVENTS:
            return
        self._await_arrival(shared)
        with suppress(OSError):
            _set_readable(shared.program, shared.listener, bool(events) and shared.listener.accepts == accepts_before)


def _set_readable(program: TrappedProgram, listener: Listener, is_readable: bool) -> None:
    """Put an empty connection into the queue of a listener's TCP socket, or remove it. Raises OSError."""
    if listener.native < 0 or is_readable == (handoff.poll_now(listener.native) == select.POLLIN):
        return
    native = view(listener.native)
    if is_readable:
        address = encode_name(program, native, listener.family, listener.name)
        program.connection_ports.add(listener.name[1])
        with other_namespace.socket_beside(listener.native, listener.family) as client:
            client.setblocking(False)
            libc.call("connect", client.fileno(), address, len(address))
    else:
        with socket.socket(fileno=native._accept()[0]) as accepted:  # type: ignore[attr-defined]
            reset_on_close(accepted)
