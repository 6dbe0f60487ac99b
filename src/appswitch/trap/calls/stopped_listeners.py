"""Handles the calls on a listener that stops listening, by shutdown() or connect(AF_UNSPEC), and is used again.

A Unix socket cannot stop listening. So it is shut down, and stays in the program until a call needs more, such as
listen() or bind(). That call continues with a TCP socket, which has the listener's address and options.
"""

import errno
import os
import socket
from contextlib import suppress
from functools import cache
from socket import AF_INET6, IPPROTO_IP, IPPROTO_IPV6, IPV6_V6ONLY, SO_REUSEADDR, SOL_SOCKET

from appswitch.linux import libc
from appswitch.linux.isolation import other_namespace
from appswitch.linux.sockets.sockopt import IP_BIND_ADDRESS_NO_PORT, LOOPBACK_INDEX
from appswitch.linux.sockets.view import View, release, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_any
from appswitch.peer import handoff
from appswitch.trap.addresses.link_local import encode_name
from appswitch.trap.listeners import listener_options
from appswitch.trap.listeners.device_binding import DEVICE_INDEX
from appswitch.trap.program import Borrowed, TrappedProgram, as_int, cookie_of
from appswitch.trap.sockets import SUPPORTED_BY_UNIX, Listener, apply_options, temporary_option
from appswitch.trap.transports.attempt import CLOSED_PORT
from appswitch.trap.worker import Worker


def is_stopped(unix_listener: Borrowed) -> bool:
    return bool(handoff.poll_now(unix_listener.fileno()) & handoff.SHUTDOWN_EVENTS)


def stop(worker: Worker, listener: Listener, unix_listener: Borrowed) -> None:
    """Stop a listener, and reset the clients in its queue. If it is another worker's, that one removes its row."""
    listener_options.notice_untrapped(listener, unix_listener.fileno())
    unix_listener.shutdown(socket.SHUT_RDWR)
    worker.listeners.shutdowns.reset_queue(unix_listener.fileno())
    if worker.listeners.get(listener.cookie) is listener:
        worker.listeners.withdraw(listener)


def own_stopped(worker: Worker, sock: Borrowed) -> Listener | None:
    """Return the listener for a socket if it has stopped, and this worker has its TCP socket."""
    listener = worker.listeners.get(cookie_of(sock))
    return listener if listener is not None and listener.native >= 0 and is_stopped(sock) else None


@cache
def can_be_connected() -> bool:
    """Return whether this kernel connects a TCP socket that has listened. Recent ones give EINVAL."""
    with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock, suppress(OSError):
        sock.bind(("127.0.0.1", 0))
        sock.listen()
        sock.shutdown(socket.SHUT_RD)
        return sock.connect_ex(("127.0.0.1", CLOSED_PORT)) != errno.EINVAL
    return True  # the host has no loopback


def restore_socket(
    worker: Worker, program: TrappedProgram, call: Call, installed: Borrowed, listener: Listener
) -> None:
    """Put a TCP socket in the place of the stopped listener `installed`, so that the call can be handled anew."""
    stop(worker, listener, installed)
    sock = next_socket(worker, program, listener)
    try:
        os.set_blocking(sock.fileno(), os.get_blocking(installed.fileno()))
        program.exchange(call, as_int(call.a0), installed.fileno(), sock.fileno())
        program.former_listeners.add(cookie_of(sock))
        worker.listeners.drop(listener)
        pass_options(program, listener, sock)
    finally:
        release(sock)


def restore_if_unbound(worker: Worker, program: TrappedProgram, call: Call, sock: Borrowed) -> bool:
    """Call `restore_socket` if `sock` is a listener that has lost its port by stopping, and return whether so."""
    listener = own_stopped(worker, sock)
    if listener is None or not listener.has_chosen_port:
        return False
    restore_socket(worker, program, call, sock, listener)
    return True


def next_socket(worker: Worker, program: TrappedProgram, listener: Listener) -> View:
    """Return the TCP socket with which a stopped listener continues. The caller must release it.

    As in the kernel, it keeps its port only if the program has asked for that one.
    """
    worker.listeners.shared.attach_original(listener)
    if not listener.has_chosen_port or listener.is_shared:
        return view(os.dup(listener.native))
    native = view(listener.native)
    with other_namespace.socket_beside(listener.native, listener.family) as sock:
        owner = os.fstat(listener.native)
        os.fchown(sock.fileno(), owner.st_uid, owner.st_gid)  # SO_REUSEPORT compares the users
        if listener.family == AF_INET6:
            sock.setsockopt(IPPROTO_IPV6, IPV6_V6ONLY, native.getsockopt(IPPROTO_IPV6, IPV6_V6ONLY))
        if not is_any(listener.name[0]):
            apply_options(sock, listener.options)  # the address may need IP_FREEBIND
            address = encode_name(program, native, listener.family, (listener.name[0], 0))
            with temporary_option(sock, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, (1).to_bytes(4, "little")):
                libc.call("bind", sock.fileno(), address, len(address))
        return view(sock.detach())


def pass_options(program: TrappedProgram, dropped: Listener, sock: View) -> None:
    """Set a dropped listener's options on its next socket, as if the program had set them there."""
    sock.setsockopt(SOL_SOCKET, SO_REUSEADDR, 0)  # dropping the listener has set it
    apply_options(sock, dropped.options)
    if dropped.options.get(DEVICE_INDEX) == LOOPBACK_INDEX.to_bytes(4, "little"):
        sock.setsockopt(*DEVICE_INDEX, LOOPBACK_INDEX)
    for level, name in dropped.options:
        program.touch(cookie_of(sock), level, name)
    for level, name, value in dropped.inherited:
        with suppress(OSError):  # the program was allowed to set it, but this process is not
            sock.setsockopt(level, name, value)
            if (level, name) in SUPPORTED_BY_UNIX:  # the others are read from every socket
                program.touch(cookie_of(sock), level, name)
