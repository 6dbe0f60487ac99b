"""Detects whether an engine's network namespace has a firewall that its containers rely on.

The switch's connections would bypass such a firewall, so `native` may leave those containers to runc.
"""

from __future__ import annotations

import socket
import struct
from pathlib import Path

from appswitch.linux import netlink, other_namespace
from appswitch.linux import netlink_frames as frames

#: The loopback alias that marks such a namespace. Unlike a file, it lasts exactly as long as the namespace.
_MARKER_ALIAS = b"appswitch: native"
_RTM_NEWLINK, _RTM_GETLINK, _IFLA_IFALIAS = 16, 18, 20
_LOOPBACK_IFINFOMSG = struct.pack("=BxHiII", 0, 0, 1, 0, 0)
_NETLINK_NETFILTER, _NFT_GETRULE = 12, 10 << 8 | 7


def mark(pid: int) -> None:
    """Mark this process's namespace as one in which a container may set rules at any time. Raises OSError."""
    with other_namespace.of_process(pid), netlink.RouteSocket() as route:
        route.ask((_RTM_NEWLINK, frames.ACK, _LOOPBACK_IFINFOMSG + frames.attribute(_IFLA_IFALIAS, _MARKER_ALIAS)))


def exists(path: str, *, by_rules: bool) -> bool:
    """Return whether the namespace at `path` is marked or, with `by_rules`, has any firewall rule. Raises OSError.

    `by_rules` detects a service mesh, for example. It does not suit Docker, which adds rules of its own.
    """
    with other_namespace.of_file(path):
        [link] = netlink.query(_RTM_GETLINK, frames.REQUEST, _LOOPBACK_IFINFOMSG)
        marked = (
            frames.attributes(link, len(_LOOPBACK_IFINFOMSG)).get(_IFLA_IFALIAS, b"").rstrip(b"\0") == _MARKER_ALIAS
        )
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
