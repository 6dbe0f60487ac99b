"""Whether a network namespace of an engine has a firewall that its containers rely on."""

from __future__ import annotations

import socket
import struct
from pathlib import Path

from appswitch.linux import netlink, other_namespace
from appswitch.linux import netlink_frames as frames

#: The alias of loopback in such a namespace. Unlike a file, it lasts exactly as long as the namespace.
_MARK = b"appswitch: native"
_RTM_NEWLINK, _RTM_GETLINK, _IFLA_IFALIAS = 16, 18, 20
_LOOPBACK = struct.pack("=BxHiII", 0, 0, 1, 0, 0)
_NETLINK_NETFILTER, _NFT_GETRULE = 12, 10 << 8 | 7


def mark(pid: int) -> None:
    """Note that a container in this process's namespace may set rules at any time. Raises OSError."""
    with other_namespace.of_process(pid), netlink.Route() as route:
        route.ask((_RTM_NEWLINK, frames.ACK, _LOOPBACK + frames.attribute(_IFLA_IFALIAS, _MARK)))


def exists(path: str, *, by_rules: bool) -> bool:
    """`by_rules`: any rule counts, such as a service mesh's. Docker has rules of its own there. Raises OSError."""
    with other_namespace.of_file(path):
        [link] = netlink.query(_RTM_GETLINK, frames.REQUEST, _LOOPBACK)
        marked = frames.attributes(link, len(_LOOPBACK)).get(_IFLA_IFALIAS, b"").rstrip(b"\0") == _MARK
        return marked or (by_rules and (_has_nftables() or _has_legacy_tables()))


def _has_nftables() -> bool:
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as sock:
            sock.send(frames.pack(_NFT_GETRULE, frames.DUMP, bytes(4), 1))
            return any(kind not in (frames.DONE, frames.ERROR) for kind, _, _ in frames.messages(sock.recv(1 << 16)))
    except OSError:  # a kernel without nftables
        return False


def _has_legacy_tables() -> bool:
    paths = (Path("/proc/thread-self/net", name) for name in ("ip_tables_names", "ip6_tables_names"))
    return any(path.exists() and path.read_bytes() for path in paths)
