"""Decides whether a program's allow list permits an outside address, given the names that it has resolved to it.

A *grant* says that the host's resolvers gave a program an address for a name. Whoever controls a name chooses its
addresses, so a name grants only some of them.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Network, ip_network
from typing import NamedTuple

from appswitch.model.address import MAPPED, show, unpack
from appswitch.model.allow_list import AllowList, NameMatch
from appswitch.model.identity import vip_behind
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.results import Deny

NOT_LISTED = "not in the allow list"


def _spans(*texts: str) -> list[tuple[bytes, bytes]]:
    networks = [(MAPPED if isinstance(each, IPv4Network) else b"", each) for each in map(ip_network, texts)]
    return [(prefix + each[0].packed, prefix + each[-1].packed) for prefix, each in networks]


#: Unspecified, loopback, link-local, multicast and reserved addresses. The last include the tunnel's default range.
_NEVER = _spans("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/96", "fe80::/10", "ff00::/8")
#: RFC 1918, shared address space (RFC 6598), protocol assignments, unique and site-local IPv6, and local NAT64.
_PRIVATE = _spans("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "192.0.0.0/24")
_PRIVATE += _spans("fc00::/7", "fec0::/10", "64:ff9b:1::/48")
#: The prefixes of IPv6 addresses that lead to the IPv4 address after them: NAT64 (RFC 6052) and 6to4 (RFC 3056).
_TRANSLATED = bytes.fromhex("0064ff9b") + bytes(8), b"\x20\x02"


class Restriction(NamedTuple):
    """A program's allow list. With `audit`, what it does not allow is only recorded."""

    allowed: AllowList
    audit: bool = False


def required_match(address: bytes) -> NameMatch | None:
    """Return how a name must be listed to grant this address, or None if no name can."""
    for prefix in _TRANSLATED:
        if address.startswith(prefix):
            address = MAPPED + address[len(prefix) : len(prefix) + 4]
    if vip_behind(address) != address or any(first <= address <= last for first, last in _NEVER):
        return None
    return NameMatch.EXACT if any(first <= address <= last for first, last in _PRIVATE) else NameMatch.WILDCARD


def check(allowed: AllowList, address: bytes, port: int, names: Sequence[str], *, is_own: bool = False) -> str | Deny:
    """Return the name that allows a destination, "" if its address is listed, or else the denial.

    `names` has the most recently used first. `is_own` means that the address is in a range of AppSwitch.
    """
    if allowed.has_address(address, port):
        return ""
    required = None if is_own else required_match(address)
    for name in names if required else ():
        if required and allowed.match_name(name, port) >= required:
            return name
    name, reason = names[0] if names else "", NOT_LISTED
    if name and required is None:
        reason += ", and no name grants a local address or one of AppSwitch's"
    elif name and allowed.match_name(name, port):
        reason += ", and a wildcard does not grant a private address"
    target = f"{name}:{port}" if name and required else show(address, port)
    if not port:  # a ping
        target = name if name and required else unpack(address)
    return Deny(denial_rule(target, reason), OUTSIDE, outside=True, name=name)


def denial_rule(entry: str, reason: str = NOT_LISTED) -> str:
    """Return the text of a denial that this entry would prevent."""
    return f"{reason}: add --egress-allow {entry}"
