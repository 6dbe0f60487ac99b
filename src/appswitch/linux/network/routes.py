"""Queries this network namespace's routes, in any table (rtnetlink(7))."""

import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.network import netlink
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import RT_TABLE_MAIN, RTA_DST, RTA_GATEWAY, RTA_OIF, RTMSG, RTN_LOCAL, RTN_UNICAST

_RTM_GETROUTE = 26
_IP_MTU = 14
_IPV6_MTU = 24
_FIB_MATCH = 0x2000  # RTM_F_FIB_MATCH: return the matching route itself, not the result of the lookup
_ALL_IPV4_ROUTES = RTMSG.pack(socket.AF_INET, 0, 0, 0, 0, 0, 0, 0, 0)
_INDEX = struct.Struct("=I")
#: A shorter prefix counts as a default route, because VPNs split that into 0.0.0.0/1 and 128.0.0.0/1, for example.
_MIN_PREFIX_LENGTH = 8


class RoutedNetwork(NamedTuple):
    """A network and its interface. An address of this host appears as a /32."""

    network: ipaddress.IPv4Network
    interface: str


def routed() -> list[RoutedNetwork]:
    """Return all IPv4 routes except default routes. Raises OSError."""
    networks = []
    for kind, network, index in _query(_ALL_IPV4_ROUTES, frames.DUMP):
        if kind in (RTN_UNICAST, RTN_LOCAL) and network.prefixlen >= _MIN_PREFIX_LENGTH:
            with suppress(OSError):  # the interface has just been removed
                networks.append(RoutedNetwork(network, socket.if_indextoname(index)))
    return networks


def is_routed(address: bytes) -> bool:
    """Return whether this host has the packed address, or a route to it other than a default route."""
    return _matching_prefix_length(socket.AF_INET, address) >= _MIN_PREFIX_LENGTH


def network_of(address: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    """Return the network of the route to an address of either family, or None if it has at most a default route."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    length = _matching_prefix_length(family, socket.inet_pton(family, address))
    return ipaddress.ip_network((address, length), strict=False) if length >= _MIN_PREFIX_LENGTH else None


def _matching_prefix_length(family: int, address: bytes) -> int:
    """Return the prefix length of the route that a packed address takes, or 0 if there is none."""
    request = RTMSG.pack(family, 8 * len(address), 0, 0, 0, 0, 0, 0, _FIB_MATCH) + frames.attribute(RTA_DST, address)
    with suppress(OSError):  # no route at all
        for body in netlink.query(_RTM_GETROUTE, frames.REQUEST, request):
            _, prefix_length, *_ = RTMSG.unpack_from(body)
            return int(prefix_length)
    return 0


def interface_to(address: str) -> str:
    """Return the interface by which packets to an IPv4 address leave, or "" if there is none."""
    body = RTMSG.pack(socket.AF_INET, 32, 0, 0, 0, 0, 0, 0, 0) + frames.attribute(RTA_DST, socket.inet_aton(address))
    try:
        return next((socket.if_indextoname(index) for _, _, index in _query(body, frames.REQUEST)), "")
    except OSError:
        return ""


def mtu_to(address: str) -> int | None:
    """Return the MTU of the route to an address, as lowered by any ICMP errors, or None if there is no route."""
    is_ipv6 = ":" in address
    try:
        with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.connect((address, 9))  # sends nothing
            return sock.getsockopt(*((socket.IPPROTO_IPV6, _IPV6_MTU) if is_ipv6 else (socket.IPPROTO_IP, _IP_MTU)))
    except OSError:
        return None


def gateway() -> str:
    """Return the gateway of the main table's first default route, or "" if there is none. Raises OSError."""
    for body in netlink.query(_RTM_GETROUTE, frames.DUMP, _ALL_IPV4_ROUTES):
        _, prefix_length, _, _, table, *_ = RTMSG.unpack_from(body)
        address = frames.attributes(body, RTMSG.size).get(RTA_GATEWAY)
        if address and prefix_length == 0 and table == RT_TABLE_MAIN:
            return socket.inet_ntoa(address)
    return ""


def scope_id(address: bytes) -> int:
    """Return the sin6_scope_id (ipv6(7)) for a packed address, or 0 unless it is in fe80::/10.

    It is an interface with a route to fe80::/64, preferably that of the default route. Raises OSError if there is none.
    """
    if address[0] != 0xFE or address[1] & 0xC0 != 0x80 or len(address) != 16:
        return 0
    routes = []
    with suppress(FileNotFoundError), open("/proc/net/ipv6_route") as file:  # a kernel without IPv6 lacks it
        routes = [(network, int(length, 16), name) for network, length, *_, name in map(str.split, file)]
    link_local = [name for network, length, name in routes if network.startswith("fe80") and length == 64]
    if not link_local:
        raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
    default = [name for _, length, name in routes if length == 0 and name in link_local]
    return socket.if_nametoindex((default or link_local)[0])


def _query(request: bytes, flags: int) -> Iterator[tuple[int, ipaddress.IPv4Network, int]]:
    """Send a route query, and yield the type, network and interface index of each route in the reply."""
    for body in netlink.query(_RTM_GETROUTE, flags, request):
        _, prefix_length, _, _, _, _, _, kind, _ = RTMSG.unpack_from(body)
        values = frames.attributes(body, RTMSG.size)
        network = ipaddress.IPv4Network((values.get(RTA_DST, bytes(4)), prefix_length), strict=False)
        yield kind, network, _INDEX.unpack(values[RTA_OIF])[0] if RTA_OIF in values else 0
