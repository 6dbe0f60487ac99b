"""Whose network namespace a socket belongs to: that of its making, whoever has it now.

The switch's own sockets are of the host's. Programs have a namespace each, and may make more: `unshare -n`,
bubblewrap, the sandboxes of browsers and build tools.
"""

from __future__ import annotations

import errno
import fcntl
import functools
import struct
from socket import socket

from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.view import View
from appswitch.trap import engine_network
from appswitch.trap.program import Failure, made_by_programs, namespace_of

_SIOCGIFINDEX = 0x8933
_IFREQ = struct.Struct("16s24x")
_REMEMBERED = 4096


class NestedNamespace(Failure):
    """The socket is of a namespace that the program has made: `calls.nested` answers there.

    Where that cannot be, as for a call that waited meanwhile, it is an error of the program's.
    """

    def __init__(self) -> None:
        super().__init__(errno.ENETUNREACH)


@functools.cache
def _of_host() -> bytes:
    with socket() as ours:
        return namespace_of(ours)


def is_nested(sock: View) -> bool:
    """Is the socket of a namespace that a program has made?"""
    namespace = namespace_of(sock)
    nested = made_by_programs.get(namespace)
    if nested is None:
        if len(made_by_programs) >= _REMEMBERED:
            made_by_programs.clear()
        nested = made_by_programs[namespace] = not _is_outside(namespace) and not _has_device(sock)
    return nested


def is_of_host(sock: View) -> bool:
    """Is it a socket that connect() put in, or that the program was given by others? NestedNamespace."""
    if is_nested(sock):
        raise NestedNamespace
    return _is_outside(namespace_of(sock))


def is_switchs(sock: View) -> bool:
    """Whether the socket was made in the switch's own namespace."""
    return namespace_of(sock) == _of_host()


def _is_outside(namespace: bytes) -> bool:
    return namespace == _of_host() or namespace in engine_network.known


def _has_device(sock: View) -> bool:
    """The switch's device is in the namespace of every program, also of one that another worker serves."""
    try:
        fcntl.ioctl(sock.fileno(), _SIOCGIFINDEX, bytearray(_IFREQ.pack(DEVICE.encode())))
    except OSError:
        return False
    return True
