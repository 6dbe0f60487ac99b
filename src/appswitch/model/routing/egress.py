"""Tells the addresses that may leave the host from those that may not."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable

from appswitch.model.address import MAPPED, is_any, is_link_local, is_loopback, is_multicast
from appswitch.model.identity import vip_behind

#: Of programs that have neither a name nor an address (RFC 3927).
_LINK_LOCAL = "169.254.0.0/16"
#: What denials name as the service.
OUTSIDE = "outside"


class Virtual:
    """The addresses that only switches give out: `in` says whether one is never an address of the host's network."""

    def __init__(self, network: str, is_routed: Callable[[bytes], bool] = lambda _: False) -> None:
        """`network`: where virtual IPs are derived from, in CIDR notation; ValueError when it is none of IPv4.

        `is_routed`: whether the host has an IPv4 address (4 bytes) there, or a network with it, all the same.
        """
        self._range, self._link_local = virtual_spans(network)
        self._is_routed = is_routed

    def __contains__(self, address: bytes) -> bool:
        if vip_behind(address) != address or _within(address, self._link_local):
            return True
        return _within(address, self._range) and not self._is_routed(address[len(MAPPED) :])


def virtual_spans(network: str) -> list[tuple[bytes, bytes]]:
    """The first and last address of the range, and of the link-local ones."""
    return [_bounds(network), _bounds(_LINK_LOCAL)]


def is_local(address: bytes) -> bool:
    """Does it mean something on one host or link only? No gateway passes it on."""
    link_local6 = address[0] == 0xFE and address[1] & 0xC0 == 0x80
    return link_local6 or any(test(address) for test in (is_any, is_loopback, is_link_local, is_multicast))


def _within(address: bytes, bounds: tuple[bytes, bytes]) -> bool:
    return bounds[0] <= address <= bounds[1]


def _bounds(network: str) -> tuple[bytes, bytes]:
    parsed = ipaddress.IPv4Network(network)
    return MAPPED + parsed.network_address.packed, MAPPED + parsed.broadcast_address.packed
