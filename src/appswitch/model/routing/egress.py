"""Identifies the destinations that must not be sent to the outside network: virtual IPs and local addresses.

Real servers have addresses in the range of virtual IPs too, and clouds serve instance roles at link-local addresses.
Both are closed by default, because traffic for a service that is restarting must not leave by the default route.
"""

import ipaddress
from collections.abc import Callable, Iterable, Sequence

from appswitch.model.address import (
    MAPPED,
    is_any,
    is_link_local,
    is_link_local6,
    is_loopback,
    is_multicast,
    is_v4,
    unpack,
)
from appswitch.model.identity import vip_behind
from appswitch.model.options.allow_list import AllowList
from appswitch.model.telemetry.flow import NO_OWNER

#: Programs with neither a name nor an address get their virtual IP from this range (RFC 3927).
_LINK_LOCAL = ipaddress.IPv4Network("169.254.0.0/16")
#: The service name in denials of connections to outside addresses.
OUTSIDE = "outside"
#: A shorter prefix, such as that of 0.0.0.0/0, stands for everything rather than for a network of real servers.
MIN_PREFIX_LENGTH = 8
_EXACT = 32

#: The first and the last address of a range, packed as IPv6.
Span = tuple[bytes, bytes]


class Virtual:
    """The set of addresses that only AppSwitch assigns, for use with `in`. The host's network never has them."""

    def __init__(
        self,
        network: str,
        is_routed: Callable[[bytes], bool] = lambda _: False,
        outside: Iterable[str] = (),
        was_virtual_ip: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        """`network` is the virtual IPs' range in CIDR notation. Raises ValueError unless it is IPv4.

        An address in it is excluded if `is_routed` says, given its 4 bytes, that the host has it or a route to it.
        So are those in `outside`, the values of `up --outside-address`. A range there excludes no former virtual IP.
        """
        self._range, self._link_local = virtual_spans(network)
        self._is_routed = is_routed
        self._outside = AllowList(" ".join(outside))
        self._was_virtual_ip = was_virtual_ip

    def __contains__(self, address: bytes) -> bool:
        if vip_behind(address) != address:  # the IPv6 alias of an IPv4 virtual IP
            return True
        if _within(address, self._link_local):
            return self._outside.prefix_length(address) != _EXACT
        if not _within(address, self._range) or (length := self._outside.prefix_length(address)) == _EXACT:
            return False
        if length is not None and not self._was_virtual_ip(address):
            return False
        return not self._is_routed(address[len(MAPPED) :])

    def depends_on_routes(self, address: bytes) -> bool:
        """Return whether a change of the host's routes may add this address to the set, or remove it."""
        return _within(address, self._range)


def is_opened(
    address: bytes,
    port: int,
    listed: AllowList | None,
    names: Sequence[str],
    *,
    was_virtual_ip: bool,
    is_sandboxed: bool,
) -> bool:
    """Return whether a program's allow list or DNS names show that an address in `Virtual` is a real server's.

    The operator of a name chooses its addresses, so a name opens neither a link-local address nor a former virtual IP.
    """
    if not is_v4(address):
        return False
    length = None if listed is None else listed.prefix_length(address, port)
    if was_virtual_ip:  # the list of a sandbox also names programs, by their virtual IPs
        return length == _EXACT and not is_sandboxed
    if is_link_local(address):
        return length == _EXACT
    return bool(names) or (length or 0) >= MIN_PREFIX_LENGTH


def refusal_reason(address: bytes) -> str:
    """Return why an address in `Virtual` is not reached, and how to reach it if it is a real server's."""
    if not is_v4(address):
        return NO_OWNER
    text = unpack(address)
    return f"{NO_OWNER}; if a real server has it, add {text} to the allow list or to `up --outside-address`"


def check_outside_address(text: str) -> str:
    """Return the normalized form of a value of `up --outside-address`. Raises ValueError with the reason."""
    try:
        network = ipaddress.IPv4Network(text)
    except ValueError:
        raise ValueError(
            f"{text[:80]!r} is not an IPv4 address or range: write 100.100.1.1 or 100.100.0.0/16"
        ) from None
    if network.num_addresses == 1:
        return str(network.network_address)
    if network.overlaps(_LINK_LOCAL):
        raise ValueError(f"{network} has link-local addresses, which clients get too: give each server's address")
    if network.prefixlen < MIN_PREFIX_LENGTH:
        raise ValueError(f"{network} is too wide: give the range that the real servers use")
    return str(network)


def virtual_spans(network: str) -> list[Span]:
    """Return the (first, last) addresses of the virtual IPs' range and of the IPv4 link-local range."""
    return [span_of(network), span_of(_LINK_LOCAL)]


def span_of(network: str | ipaddress.IPv4Network) -> Span:
    parsed = ipaddress.IPv4Network(network)
    return MAPPED + parsed.network_address.packed, MAPPED + parsed.broadcast_address.packed


def is_local(address: bytes) -> bool:
    """Return whether an address is meaningful only on one host or link, so that no gateway may forward it."""
    return any(test(address) for test in (is_link_local6, is_any, is_loopback, is_link_local, is_multicast))


def _within(address: bytes, bounds: Span) -> bool:
    return bounds[0] <= address <= bounds[1]
