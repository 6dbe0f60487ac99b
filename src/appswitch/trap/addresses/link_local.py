"""Finds the scope id of the IPv6 link-local addresses that a program sees: an interface's index in its namespace."""

from socket import SOL_SOCKET

from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_BINDTOIFINDEX
from appswitch.linux.sockets.view import View
from appswitch.model.address import is_link_local6
from appswitch.trap.inspection.namespaces import device_index
from appswitch.trap.program import TrappedProgram


def interface_of(program: TrappedProgram, sock: View) -> int:
    """Return the index of the program's interface to which a socket is bound, or 0."""
    return sock.getsockopt(SOL_SOCKET, SO_BINDTOIFINDEX) if program.owns(sock) else 0


def scope_of(program: TrappedProgram, sock: View | None) -> int:
    """Return the scope id of a socket's link-local addresses. By default it is the program's one device."""
    bound = 0 if sock is None else interface_of(program, sock)
    return bound or device_index(next(iter(program.acceptors.values())))


def encode_name(program: TrappedProgram, sock: View | None, family: int, name: tuple[bytes, int]) -> bytes:
    """Return the sockaddr that the program is to see for a name of this socket."""
    return sockaddr.encode(family, *name, scope_of(program, sock) if is_link_local6(name[0]) else 0)
