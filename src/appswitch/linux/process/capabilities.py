"""Checks another thread's privileges in the network namespace of a socket (capabilities(7), user_namespaces(7))."""

import fcntl
import os
import struct
from collections.abc import Iterable
from contextlib import suppress

NET_BIND_SERVICE, NET_ADMIN = 10, 12
#: The header for capget(2) and capset(2): version 3, and the calling thread.
OWN_HEADER = struct.pack("=Ii", 0x20080522, 0)
SIOCGSKNS = 0x894C  # returns a descriptor for the socket's network namespace
NS_GET_USERNS, _NS_GET_PARENT, _NS_GET_OWNER_UID = 0xB701, 0xB702, 0xB704
_NS_GET_PID_FROM_PIDNS = 0x8004B706  # Linux 6.11


def has(tid: int, capability: int, sock: int) -> bool:
    """Return whether the thread has this capability in the socket's network namespace.

    Its effective capabilities apply in its user namespace and below. It has all of them in a child that its user owns.
    """
    try:
        with open(f"/proc/{tid}/status", "rb") as file:
            status = dict(line.split(b":", 1) for line in file if b":" in line)
        thread_ns = os.stat(f"/proc/{tid}/ns/user")
        user_ns = _owner(sock)
    except OSError:
        return False
    uid, creator_uid = int(status[b"Uid"].split()[1]), -1
    try:
        while not os.path.samestat(os.fstat(user_ns), thread_ns):
            creator_uid = _creator(user_ns)
            user_ns = _step_to(user_ns, _NS_GET_PARENT)
    except OSError:
        return False  # the thread's user namespace is not an ancestor of the socket's
    os.close(user_ns)
    return creator_uid == uid or bool(int(status[b"CapEff"], 16) >> capability & 1)


def is_inside(pid: int, sockets: Iterable[int]) -> bool:
    """Return whether the process is in or below the user namespace of one of these sockets. Raises OSError."""
    owners = _owners(sockets)
    return _descends(os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC), owners)


def is_target_inside(tid: int, pid: int, sock: int) -> bool:
    """Like `is_inside`, for the process that thread `tid` calls `pid` in its own PID namespace."""
    pid_ns = os.open(f"/proc/{tid}/ns/pid", os.O_RDONLY | os.O_CLOEXEC)
    try:
        if os.path.samestat(os.fstat(pid_ns), os.stat("/proc/self/ns/pid")):
            return is_inside(pid, [sock])
        with suppress(PermissionError):  # its owner is above our own user namespace
            if _descends(fcntl.ioctl(pid_ns, NS_GET_USERNS), _owners([sock])):
                return True  # the thread sees no other process
        return is_inside(fcntl.ioctl(pid_ns, _NS_GET_PID_FROM_PIDNS, pid), [sock])
    finally:
        os.close(pid_ns)


def is_socket_inside(sock: int, sockets: Iterable[int]) -> bool:
    """Like `is_inside`, for the owner of a socket's network namespace. Our own user namespace does not count."""
    owners = _owners(sockets) - {os.stat("/proc/self/ns/user").st_ino}
    try:
        return _descends(_owner(sock), owners)
    except PermissionError:  # we may inspect all that are below the `owners`
        return False


def creators(user_ns: int) -> list[int]:
    """Close this user namespace's descriptor, and return who has created it and its ancestors, outermost first.

    Our own user namespace gives an empty list. Raises PermissionError for one that does not descend from ours.
    """
    own = os.stat("/proc/self/ns/user")
    uids: list[int] = []
    while not os.path.samestat(os.fstat(user_ns), own):
        uids.insert(0, _creator(user_ns))
        user_ns = _step_to(user_ns, _NS_GET_PARENT)
    os.close(user_ns)
    return uids


def _creator(user_ns: int) -> int:
    return int.from_bytes(fcntl.ioctl(user_ns, _NS_GET_OWNER_UID, bytes(4)), "little")


def _owner(sock: int) -> int:
    """Return a descriptor of the user namespace that owns the socket's network namespace."""
    return _step_to(fcntl.ioctl(sock, SIOCGSKNS), NS_GET_USERNS)


def _owners(sockets: Iterable[int]) -> set[int]:
    owners = set()
    for sock in sockets:
        with suppress(PermissionError):  # we may not inspect this network namespace
            user_ns = _owner(sock)
            owners.add(os.fstat(user_ns).st_ino)
            os.close(user_ns)
    return owners


def _descends(user_ns: int, owners: set[int]) -> bool:
    """Close this user namespace's descriptor, and return whether it or an ancestor has one of these inodes."""
    try:
        while os.fstat(user_ns).st_ino not in owners:
            user_ns = _step_to(user_ns, _NS_GET_PARENT)
    except PermissionError:  # there is no further parent
        return False
    os.close(user_ns)
    return True


def _step_to(namespace: int, request: int) -> int:
    """Close this namespace descriptor, and return one for the related namespace that the ioctl `request` gives."""
    try:
        return fcntl.ioctl(namespace, request)
    finally:
        os.close(namespace)
