"""Classifies a socket by the network namespace in which it was created, regardless of which process has it now.

The switch's own sockets belong to the host's namespace. Each program has its own, and may create *nested* ones, as
`unshare -n`, bubblewrap and the sandboxes of browsers and build tools do.
"""

import errno
import fcntl
import functools
import struct
from socket import socket

from appswitch.launch.namespace_setup import DEVICE
from appswitch.linux.sockets.sockopt import SIOCGIFINDEX
from appswitch.linux.sockets.view import View
from appswitch.trap.network import namespaces_in_use
from appswitch.trap.program import Failure, namespace_of, nested_namespaces

_IFREQ = struct.Struct("16si20x")


class NestedNamespace(Failure):
    """The socket is of a nested namespace. `calls.nested` takes the call; a parked one fails with ENETUNREACH."""

    def __init__(self) -> None:
        super().__init__(errno.ENETUNREACH)


@functools.cache
def _host_namespace() -> bytes:
    with socket() as ours:
        return namespace_of(ours)


def is_nested(sock: View) -> bool:
    """Return whether the socket belongs to a namespace that a program created."""
    namespace = namespace_of(sock)
    if (nested := nested_namespaces.get(namespace)) is None:
        nested = nested_namespaces[namespace] = not _is_outside(namespace) and not device_index(sock)
    return nested


def is_of_host(sock: View) -> bool:
    """Return whether the socket is of the host's or a container engine's namespace. Raises NestedNamespace."""
    if is_nested(sock):
        raise NestedNamespace
    return _is_outside(namespace_of(sock))


def is_in_switch_namespace(sock: View) -> bool:
    return namespace_of(sock) == _host_namespace()


def _is_outside(namespace: bytes) -> bool:
    return namespace == _host_namespace() or namespace in namespaces_in_use


def device_index(sock: View) -> int:
    """Return the index of the switch's device in the socket's namespace, or 0. Every program's namespace has one."""
    try:
        answer = fcntl.ioctl(sock.fileno(), SIOCGIFINDEX, _IFREQ.pack(DEVICE.encode(), 0))
    except OSError:
        return 0
    return int(_IFREQ.unpack(answer)[1])
