"""What a thread may do in the network namespace of a socket (capabilities(7), user_namespaces(7))."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable
from contextlib import suppress

NET_BIND_SERVICE, NET_ADMIN = 10, 12
SIOCGSKNS = 0x894C  # a descriptor of the socket's network namespace
_NS_GET_USERNS, _NS_GET_PARENT, _NS_GET_OWNER_UID = 0xB701, 0xB702, 0xB704


def has(tid: int, capability: int, sock: int) -> bool:
    """Has the thread this capability there? It has those of its own user namespace, and all in those it made."""
    try:
        with open(f"/proc/{tid}/status", "rb") as file:
            status = dict(line.split(b":", 1) for line in file if b":" in line)
        own = os.stat(f"/proc/{tid}/ns/user")
        place = _related(fcntl.ioctl(sock, SIOCGSKNS), _NS_GET_USERNS)
    except OSError:
        return False
    uid, made_by = int(status[b"Uid"].split()[1]), -1
    try:
        while not os.path.samestat(os.fstat(place), own):
            made_by = _owner(place)
            place = _related(place, _NS_GET_PARENT)
    except OSError:
        return False  # the thread's is none of those around the socket's
    os.close(place)
    return made_by == uid or bool(int(status[b"CapEff"], 16) >> capability & 1)


def is_inside(pid: int, sockets: Iterable[int]) -> bool:
    """Is the process in or below the user namespace that owns one of these sockets' networks? Raises OSError."""
    owners = set()
    for sock in sockets:
        with suppress(PermissionError):  # a network that is not ours to look at
            place = _related(fcntl.ioctl(sock, SIOCGSKNS), _NS_GET_USERNS)
            owners.add(os.fstat(place).st_ino)
            os.close(place)
    place = os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)
    try:
        while os.fstat(place).st_ino not in owners:
            place = _related(place, _NS_GET_PARENT)
    except PermissionError:  # it has no parent
        return False
    os.close(place)
    return True


def _related(namespace: int, request: int) -> int:
    """The namespace that belongs to this one, which is closed."""
    try:
        return fcntl.ioctl(namespace, request)
    finally:
        os.close(namespace)


def _owner(namespace: int) -> int:
    uid = bytearray(4)
    fcntl.ioctl(namespace, _NS_GET_OWNER_UID, uid)
    return int.from_bytes(uid, "little")
