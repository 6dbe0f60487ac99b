"""Lists the IPv4 networks that this network namespace has routes to, in any routing table (rtnetlink(7))."""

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
_FIB_MATCH = 0x2000  # RTM_F_FIB_MATCH: return the matching route itself, not the result of the lookup
_RTMSG = struct.Struct("=BBBBBBBBI")  # rtmsg: family, lengths of destination and source, …, type, flags
_INDEX = struct.Struct("=I")
#: A shorter prefix counts as a default route, because VPNs split that into 0.0.0.0/1 and 128.0.0.0/1, for example.
_MIN_PREFIX_LENGTH = 8


class RoutedNetwork(NamedTuple):
    """A network and its interface. An address of this host appears as a /32."""

    network: ipaddress.IPv4Network
    interface: str


def routed() -> list[RoutedNetwork]:
    """Return all routes except default routes. Raises OSError."""
    networks = []
    for kind, network, index in _query(_RTMSG.pack(socket.AF_INET, *[0] * 8), frames.DUMP):
        if kind in (_RTN_UNICAST, _RTN_LOCAL) and network.prefixlen >= _MIN_PREFIX_LENGTH:
            try:
                networks.append(RoutedNetwork(network, socket.if_indextoname(index)))
            except OSError:
                pass  # the interface has just been removed
    return networks


def is_routed(address: bytes) -> bool:
    """Return whether this host has the packed address, or a route to it other than a default route."""
    body = _RTMSG.pack(socket.AF_INET, 32, 0, 0, 0, 0, 0, 0, _FIB_MATCH)
    body += frames.attribute(_RTA_DST, address)
    try:
        return any(network.prefixlen >= _MIN_PREFIX_LENGTH for _, network, _ in _query(body, frames.REQUEST))
    except OSError:
        return False  # no route at all


def gateway() -> str:
    """Return the gateway of the main table's first default route, or "" if there is none. Raises OSError."""
    for body in netlink.query(_RTM_GETROUTE, frames.DUMP, _RTMSG.pack(socket.AF_INET, *[0] * 8)):
        _, prefix_length, _, _, table, *_ = _RTMSG.unpack_from(body)
        if (
            not prefix_length
            and table == _RT_TABLE_MAIN
            and (raw := frames.attributes(body, _RTMSG.size).get(_RTA_GATEWAY))
        ):
            return socket.inet_ntoa(raw)
    return ""


def _query(body: bytes, flags: int) -> Iterator[tuple[int, ipaddress.IPv4Network, int]]:
    """Send a route query, and return the type, network and interface index of each route in the reply."""
    return map(_parse, netlink.query(_RTM_GETROUTE, flags, body))


def _parse(body: bytes) -> tuple[int, ipaddress.IPv4Network, int]:
    _, prefix_length, _, _, _, _, _, kind, _ = _RTMSG.unpack_from(body)
    values = frames.attributes(body, _RTMSG.size)
    network = ipaddress.IPv4Network((values.get(_RTA_DST, bytes(4)), prefix_length), strict=False)
    return kind, network, _INDEX.unpack(values[_RTA_OIF])[0] if _RTA_OIF in values else 0
