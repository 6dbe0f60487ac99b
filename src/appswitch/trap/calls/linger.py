"""Handles setsockopt(SO_LINGER), with which a program aborts a connection: after {1, 0}, close() must send a reset.

A TCP socket needs no help. A Unix socket that stands in for one stores the option, but ignores it: its peer reads an
ordinary end of file, and would take a truncated response for a complete one. Nor can the worker act at the close(),
which is not trapped.

There is one case in which Linux does reset a Unix connection: if a socket is closed while it has unread data, its peer
gets ECONNRESET. So the worker makes sure that the program's socket has unread data. It borrows the *peer's* socket, and
sends one byte from there, the *trigger* (`peer.unix_reset`). That byte is sent out of band, so that an ordinary read
never returns it. If the program turns the option off again, the trigger is removed.

The trick has limits. A read that reaches the trigger discards it, so it holds only until the program next reads to the
end of its input. A socket has room for only one out-of-band byte, and a second turns the first into ordinary data. With
SO_OOBINLINE, the program would read the trigger.
"""

import errno
import os
import struct
from socket import SO_LINGER, SO_OOBINLINE, SOL_SOCKET

from appswitch.linux.isolation import namespace
from appswitch.linux.process import namespace_processes, procfs
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.tcp import RESET_AT_CLOSE
from appswitch.linux.sockets.view import release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.peer import unix_reset
from appswitch.table.connections.ends import UNIX, SocketRecord
from appswitch.trap.inspection.socket_finder import SocketFinder
from appswitch.trap.listeners import listener_options
from appswitch.trap.program import Borrowed, Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

_LINGER = struct.Struct("ii")


def set_linger(worker: Worker, program: TrappedProgram, call: Call) -> None:
    """Set the option on a Unix socket or a listener of the switch, or leave any other socket to the kernel."""
    with program.socket_of(call) as sock:
        cookie = cookie_of(sock)
        end = worker.end_of(cookie, sock)
        listener = None if end else worker.listeners.of(cookie, sock)
        if listener is None and (end is None or end.kind != UNIX):
            program.proceed(call)
            return
        if as_int(call.a4) < _LINGER.size:
            raise Failure(errno.EINVAL)
        value = program.read(call, call.a3, _LINGER.size)
        sock.setsockopt(SOL_SOCKET, SO_LINGER, value)
        is_on, seconds = _LINGER.unpack(value)
        aborts = is_on and not seconds
        if listener is not None:
            _set_inherited(worker, listener, RESET_AT_CLOSE if aborts else value)
        elif end is not None and aborts:
            arrange_reset(worker, program, sock, end)
        else:
            unix_reset.discard(sock)
    program.reply(call)


def _set_inherited(worker: Worker, listener: Listener, value: bytes) -> None:
    """Make accepted sockets inherit the value. Those that are to reset use TCP, as if it were set before listen()."""
    listener_options.set_inherited(listener, SOL_SOCKET, SO_LINGER, value)
    if listener.native >= 0:
        view(listener.native).setsockopt(SOL_SOCKET, SO_LINGER, value)  # for a successor of the program
    listener_options.persist(listener)
    if value == RESET_AT_CLOSE:
        worker.listeners.require_tcp(listener)


def arrange_reset(worker: Worker, program: TrappedProgram, sock: Borrowed, end: SocketRecord) -> None:
    """Make the socket's close() reset its connection, by sending it the trigger from its peer's socket."""
    if unix_reset.urgent_byte(sock) or sock.getsockopt(SOL_SOCKET, SO_OOBINLINE):
        return  # an unread byte is there already, or the program would read ours as data
    if (peer := sock_diag.unix_peer(worker.diag, os.fstat(sock.fileno()).st_ino)) is None:
        return  # the peer has closed
    peer_end = worker.ends.get(peer.cookie) or worker.ends.find(peer.cookie)
    if peer_end is None:
        # The peer is still in an accept queue, where no process has a descriptor of it. So send it a request, on which
        # the worker that accepts it sends the trigger. A second request would turn the first into data.
        if not end.server and end.cookie not in program.requested_reset:
            program.requested_reset.add(end.cookie)
            unix_reset.send(sock)
        return
    # The worker keeps no copy of the peer, which would hide its close(). sock_diag has given its inode, by which it is
    # found among the descriptors of its program's processes.
    netns = _namespace_of(worker, peer_end.program)
    if (fd := SocketFinder(netns, peer.inode).copy()) < 0:
        namespace_processes.forget(netns)  # only its own worker knows when a process enters a container
        fd = SocketFinder(netns, peer.inode).copy()
    if fd >= 0:
        copy = view(fd)
        unix_reset.send(copy)
        release(copy)


def _namespace_of(worker: Worker, number: int) -> int:
    """Return the network namespace of a program of any worker, or 0 if it is unknown."""
    if (program := worker.programs.get(number)) is not None:
        return namespace.of_socket(program.diag.fileno())
    record = worker.table.program(number)
    return procfs.network_namespace(record["pid"]) if record else 0
