"""Reads a network namespace's addresses, routes, multicast groups and listeners from /proc/PID/net (proc_net(5)).

Unlike netlink, these files need no socket in that namespace.
"""

import socket
import sys
from contextlib import suppress
from pathlib import Path

from appswitch.linux.sockets.sockopt import TCP_LISTEN

#: Every device is a member of this group by itself.
_ALL_HOSTS = socket.inet_aton("224.0.0.1")


def has_address(pid: int, address: str) -> bool:
    """Return whether the process's network namespace has this address. It has none if the process has exited."""
    try:
        if ":" in address:
            return socket.inet_pton(socket.AF_INET6, address).hex() in _read(pid, "if_inet6")
        return f"|-- {address}\n" in _read(pid, "fib_trie")
    except OSError:
        return False


def has_default_route(pid: int) -> bool:
    """Return whether the process's network namespace has a default route of either family. Raises OSError."""
    ipv4_routes = map(str.split, _read(pid, "route").splitlines())
    if any(fields[7] == "00000000" for fields in ipv4_routes):  # the netmask
        return True
    try:
        ipv6_routes = map(str.split, _read(pid, "ipv6_route").splitlines())
    except FileNotFoundError:  # the kernel has no IPv6
        return False
    return any(fields[1] == "00" and fields[-1] != "lo" for fields in ipv6_routes)  # the prefix length and the device


def multicast_memberships() -> set[tuple[str, bytes]]:
    """Return the IPv4 groups that programs have joined in this thread's network namespace. Raises OSError."""
    return parse_memberships(_read("thread-self", "igmp"))


def parse_memberships(text: str) -> set[tuple[str, bytes]]:
    """Return the device and packed address of each group in the text of /proc/net/igmp, except on loopback."""
    found = set()
    device = ""
    for line in text.splitlines()[1:]:
        if not line.startswith("\t"):
            device = line.split()[1].rstrip(":")
        elif device != "lo" and (group := int(line.split()[0], 16).to_bytes(4, sys.byteorder)) != _ALL_HOSTS:
            found.add((device, group))
    return found


def tcp_listeners() -> dict[int, int]:
    """Map the inode of each listening TCP socket in this process's network namespace to its port."""
    ports: dict[int, int] = {}
    for name in ("tcp", "tcp6"):
        with suppress(FileNotFoundError):  # IPv6 is off
            rows = map(str.split, _read("self", name).splitlines()[1:])
            ports |= {int(row[9]): int(row[1].partition(":")[2], 16) for row in rows if int(row[3], 16) == TCP_LISTEN}
    return ports


def unix_paths() -> dict[int, str]:
    """Map the inode of each bound Unix socket in this process's network namespace to its path. Raises OSError."""
    rows = (line.split(maxsplit=7) for line in _read("self", "unix").splitlines()[1:])
    return {int(row[6]): row[7] for row in rows if len(row) == 8 and row[6].isdecimal()}


def _read(process: int | str, name: str) -> str:
    return Path(f"/proc/{process}/net/{name}").read_text(errors="replace")
