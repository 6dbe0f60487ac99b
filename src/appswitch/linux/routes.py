"""The IPv4 networks that this network namespace has routes to, in whatever table (rtnetlink(7))."""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Iterator
from typing import NamedTuple

from appswitch.linux import netlink
from appswitch.linux import netlink_frames as frames

_RTM_GETROUTE = 26
_RTA_DST, _RTA_OIF, _RTA_GATEWAY = 1, 4, 5
_RT_TABLE_MAIN = 254
_RTN_UNICAST, _RTN_LOCAL = 1, 2
_FIB_MATCH = 0x2000  # RTM_F_FIB_MATCH: tell the route, not what it comes to
_MESSAGE = struct.Struct("=BBBBBBBBI")  # rtmsg: family, lengths of destination and source, …, type, flags
_INDEX = struct.Struct("=I")
#: A shorter prefix is a default route, or a part of one: VPNs divide it into 0.0.0.0/1 and 128.0.0.0/1, say.
_SHORTEST = 8


class Routed(NamedTuple):
    """A network, or one address of this host as a /32, and the interface that has it."""

    network: ipaddress.IPv4Network
    interface: str


def routed() -> list[Routed]:
    """All but default routes. OSError."""
    found = []
    for kind, network, index in _ask(_MESSAGE.pack(socket.AF_INET, *[0] * 8), frames.DUMP):
        if kind in (_RTN_UNICAST, _RTN_LOCAL) and network.prefixlen >= _SHORTEST:
            try:
                found.append(Routed(network, socket.if_indextoname(index)))
            except OSError:
                pass  # it has just gone
    return found


def is_routed(address: bytes) -> bool:
    """Has this host the address (4 bytes), or a route to its network that is no default route?"""
    body = _MESSAGE.pack(socket.AF_INET, 32, 0, 0, 0, 0, 0, 0, _FIB_MATCH)
    body += frames.attribute(_RTA_DST, address)
    try:
        return any(network.prefixlen >= _SHORTEST for _, network, _ in _ask(body, frames.REQUEST))
    except OSError:
        return False  # no route at all


def gateway() -> str:
    """That of the main table's first default route; "" if there is none. Raises OSError."""
    for body in netlink.query(_RTM_GETROUTE, frames.DUMP, _MESSAGE.pack(socket.AF_INET, *[0] * 8)):
        _, bits, _, _, table, *_ = _MESSAGE.unpack_from(body)
        if not bits and table == _RT_TABLE_MAIN and (raw := frames.attributes(body, _MESSAGE.size).get(_RTA_GATEWAY)):
            return socket.inet_ntoa(raw)
    return ""


def _ask(body: bytes, flags: int) -> Iterator[tuple[int, ipaddress.IPv4Network, int]]:
    """Type, network and interface's number of each route in the answer."""
    return map(_read, netlink.query(_RTM_GETROUTE, flags, body))


def _read(body: bytes) -> tuple[int, ipaddress.IPv4Network, int]:
    _, bits, _, _, _, _, _, kind, _ = _MESSAGE.unpack_from(body)
    values = frames.attributes(body, _MESSAGE.size)
    network = ipaddress.IPv4Network((values.get(_RTA_DST, bytes(4)), bits), strict=False)
    return kind, network, _INDEX.unpack(values[_RTA_OIF])[0] if _RTA_OIF in values else 0
