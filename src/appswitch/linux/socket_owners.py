"""Which processes have a socket open: what `ss -p` does, for sockets that are known by their SO_COOKIE."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterable

from appswitch.linux import procfs, program_cgroup
from appswitch.linux.sock_diag import LISTEN, _dump

_UNIX, _INET = socket.AF_UNIX, (socket.AF_INET, socket.AF_INET6)
_UNIX_INODE_AT, _UNIX_COOKIE_AT = 4, 8
# struct inet_diag_msg: 4 bytes, the socket's id of 48 with its cookie at 40, four numbers, the inode
_INET_COOKIE_AT, _INET_INODE_AT = 44, 68


def unix_inodes(netlink: socket.socket) -> dict[int, int]:
    """The inodes of the listening Unix sockets, by cookie. `netlink`: of `sock_diag.open_socket`."""
    request = struct.pack("=BBHIII8s", _UNIX, 0, 0, LISTEN, 0, 0, b"\xff" * 8)
    return _inodes(_dump(netlink, request), _UNIX_COOKIE_AT, _UNIX_INODE_AT)


def udp_inodes(netlink: socket.socket) -> dict[int, int]:
    """The inodes of the UDP sockets in the namespace that `netlink` is of."""
    found: dict[int, int] = {}
    for family in _INET:
        request = struct.pack("=BBBBI48s", family, socket.IPPROTO_UDP, 0, 0, 0xFFFFFFFF, bytes(40) + b"\xff" * 8)
        found |= _inodes(_dump(netlink, request), _INET_COOKIE_AT, _INET_INODE_AT)
    return found


def _inodes(bodies: Iterable[bytes], cookie_at: int, inode_at: int) -> dict[int, int]:
    found = {}
    for body in bodies:
        low, high = struct.unpack_from("=II", body, cookie_at)
        (found[low | high << 32],) = struct.unpack_from("=I", body, inode_at)
    return found


def owners(inodes: Iterable[int]) -> dict[int, list[int]]:
    """The programs' processes that have these sockets open, by inode, in the order of ids."""
    links = {f"socket:[{inode}]": inode for inode in inodes}
    found: dict[int, list[int]] = {inode: [] for inode in links.values()}
    ours = procfs.network_namespace(os.getpid())
    for pid in sorted(procfs.processes()) if links else ():
        if program_cgroup.namespace_of(pid, ours) not in (0, ours):
            for inode in {links[link] for link in _links(pid) if link in links}:
                found[inode].append(pid)
    return found


def command(pid: int) -> list[str]:
    """A process's command line, by which it may call itself anything; nothing when it has gone."""
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return file.read(4096).rstrip(b"\0").decode(errors="backslashreplace").split("\0")
    except OSError:
        return []


def _links(pid: int) -> list[str]:
    found = []
    try:
        for name in os.listdir(f"/proc/{pid}/fd"):
            try:
                found.append(os.readlink(f"/proc/{pid}/fd/{name}"))
            except FileNotFoundError:
                continue  # closed meanwhile
    except OSError:
        pass  # it has ended, or may not be looked at
    return found
