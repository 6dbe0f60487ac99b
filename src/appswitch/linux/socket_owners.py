"""Finds the processes that have a socket open, like `ss -p`, for sockets that are identified by their SO_COOKIE."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterable

from appswitch.linux import procfs, program_cgroup
from appswitch.linux.sock_diag import LISTEN, _dump

_UNIX, _INET = socket.AF_UNIX, (socket.AF_INET, socket.AF_INET6)
_UNIX_INODE_OFFSET, _UNIX_COOKIE_OFFSET = 4, 8
# Offsets in struct inet_diag_msg.
_INET_COOKIE_OFFSET, _INET_INODE_OFFSET = 44, 68


def unix_inodes(netlink: socket.socket) -> dict[int, int]:
    """Return the inodes of the listening Unix sockets, by cookie. `netlink` comes from `sock_diag.open_socket`."""
    request = struct.pack("=BBHIII8s", _UNIX, 0, 0, LISTEN, 0, 0, b"\xff" * 8)
    return _inodes(_dump(netlink, request), _UNIX_COOKIE_OFFSET, _UNIX_INODE_OFFSET)


def udp_inodes(netlink: socket.socket) -> dict[int, int]:
    """Return the inodes of the UDP sockets in the namespace of `netlink`, by cookie."""
    inodes: dict[int, int] = {}
    for family in _INET:
        request = struct.pack("=BBBBI48s", family, socket.IPPROTO_UDP, 0, 0, 0xFFFFFFFF, bytes(40) + b"\xff" * 8)
        inodes |= _inodes(_dump(netlink, request), _INET_COOKIE_OFFSET, _INET_INODE_OFFSET)
    return inodes


def _inodes(bodies: Iterable[bytes], cookie_offset: int, inode_offset: int) -> dict[int, int]:
    by_cookie = {}
    for body in bodies:
        low, high = struct.unpack_from("=II", body, cookie_offset)
        (by_cookie[low | high << 32],) = struct.unpack_from("=I", body, inode_offset)
    return by_cookie


def owners(inodes: Iterable[int]) -> dict[int, list[int]]:
    """Return the sorted pids that have each of these sockets open, by inode. Only programs' processes are searched."""
    links = {f"socket:[{inode}]": inode for inode in inodes}
    pids: dict[int, list[int]] = {inode: [] for inode in links.values()}
    host_namespace = procfs.network_namespace(os.getpid())
    for pid in sorted(procfs.processes()) if links else ():
        if program_cgroup.namespace_of(pid, host_namespace) not in (0, host_namespace):
            for inode in {links[link] for link in _fd_links(pid) if link in links}:
                pids[inode].append(pid)
    return pids


def command(pid: int) -> list[str]:
    """Return a process's command line, which the process can falsify, or [] if it has exited."""
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return file.read(4096).rstrip(b"\0").decode(errors="backslashreplace").split("\0")
    except OSError:
        return []


def _fd_links(pid: int) -> list[str]:
    targets = []
    try:
        for name in os.listdir(f"/proc/{pid}/fd"):
            try:
                targets.append(os.readlink(f"/proc/{pid}/fd/{name}"))
            except FileNotFoundError:
                continue  # closed meanwhile
    except OSError:
        pass  # it has exited, or cannot be inspected
    return targets
