"""What no service has: an address of the host's network, or a virtual IP that is nobody's."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable
from dataclasses import dataclass

from appswitch.model.address import MAPPED, is_any, is_link_local, is_loopback, is_multicast
from appswitch.model.identity import behind
from appswitch.model.policy.groups import Verdict
from appswitch.model.routing.resolve import Deny

#: Of programs that have neither a name nor an address (RFC 3927).
_LINK_LOCAL = "169.254.0.0/16"
#: What denials name as the service.
OUTSIDE = "outside"
_DENIED = Deny("this program was started with --egress deny", OUTSIDE)


@dataclass(frozen=True, slots=True)
class Outside:
    """The network beyond the table: directly, or by a gateway."""


@dataclass(frozen=True, slots=True)
class Nobody:
    """A virtual IP that nobody has, which never leaves the host: EHOSTUNREACH."""


class Virtual:
    """The addresses that only switches give out: `in` says whether one is never an address of the host's network."""

    def __init__(self, network: str, is_routed: Callable[[bytes], bool] = lambda _: False) -> None:
        """`network`: where virtual IPs are derived from, in CIDR notation; ValueError when it is none of IPv4.

        `is_routed`: whether the host has an IPv4 address (4 bytes) there, or a network with it, all the same.
        """
        self._range, self._link_local = virtual_spans(network)
        self._is_routed = is_routed

    def __contains__(self, address: bytes) -> bool:
        if behind(address) != address or _within(address, self._link_local):
            return True
        return _within(address, self._range) and not self._is_routed(address[len(MAPPED) :])


def virtual_spans(network: str) -> list[tuple[bytes, bytes]]:
    """The first and last address of the range, and of the link-local ones."""
    return [_bounds(network), _bounds(_LINK_LOCAL)]


def leave(
    destination: bytes, virtual: Virtual, *, denied: bool, verdict: Verdict | None = None, engine: bool = False
) -> Outside | Nobody | Deny:
    """What becomes of a packed address that `resolve` found to be no service's.

    `denied`: `--egress deny`. `verdict`: policy's, of this destination as one outside. `engine`: see
    `sandbox.way_out`.
    """
    if denied and not engine:
        return _DENIED
    if not engine and destination in virtual:
        return Nobody()
    return Outside() if verdict is None or verdict.allowed else Deny(verdict.rule, OUTSIDE, verdict.line)


def is_local(address: bytes) -> bool:
    """Does it mean something on one host or link only? No gateway passes it on."""
    link_local6 = address[0] == 0xFE and address[1] & 0xC0 == 0x80
    return link_local6 or any(test(address) for test in (is_any, is_loopback, is_link_local, is_multicast))


def _within(address: bytes, bounds: tuple[bytes, bytes]) -> bool:
    return bounds[0] <= address <= bounds[1]


def _bounds(network: str) -> tuple[bytes, bytes]:
    parsed = ipaddress.IPv4Network(network)
    return MAPPED + parsed.network_address.packed, MAPPED + parsed.broadcast_address.packed
