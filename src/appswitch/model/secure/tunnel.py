"""The addresses inside the WireGuard tunnel of a secure cluster, and what a source address there proves.

The tunnel's range is part of the cluster's label (its ID), so it is fixed at creation, and every host learns it from
the join token. It follows the label's 8 random hex digits, as the hex of a 1 bit and the network's bits.
"""

import re
import socket
from collections.abc import Container
from functools import lru_cache
from ipaddress import IPv4Network

from appswitch.model.policy.party import Party

#: The default range. RFC 1112 reserves it, so few networks use it, but Linux routes it like any other.
NETWORK = "247.0.0.0/8"
DEFAULT_NETWORK = IPv4Network(NETWORK)
#: How the names of the tunnel's devices begin, and how messages to the user name them.
DEVICE_PREFIX = "appswitch"
DEVICES = "the devices appswitch* (appswitch+ in iptables, ufw and firewalld)"
#: Which ports of a host the other members can reach through the tunnel: those of AppSwitch, or all.
PORT_MODES = OWN_PORTS, ALL_PORTS = "own", "all"
#: The limits of the tunnel's MTU.
MIN_MTU, MAX_MTU = 576, 65455
_MIN_PREFIX, _MAX_PREFIX = 8, 24
_UNUSABLE = tuple(map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/4", "255.0.0.0/8")))
_IN_LABEL = re.compile(r"[0-9a-f]{8}([0-9a-f]{3,7})(-|$)")


def check_range(text: str) -> IPv4Network:
    """Parse a range for tunnel addresses. Raises ValueError, with a message for the user, if it cannot be used."""
    try:
        network = IPv4Network(text)
    except ValueError:
        raise ValueError(f"{text[:80]!r} is not an IPv4 range: write it as 10.200.0.0/16") from None
    if not _MIN_PREFIX <= network.prefixlen <= _MAX_PREFIX:
        raise ValueError(f"the tunnel cannot use {network}: give a range from /{_MIN_PREFIX} to /{_MAX_PREFIX}")
    if any(map(network.overlaps, _UNUSABLE)):
        raise ValueError(f"{network} has addresses with a special purpose: give a private range such as 10.200.0.0/16")
    return network


def label_digits(network: IPv4Network) -> str:
    """Return the hex digits that stand for a range in a cluster's label."""
    return f"{(1 << 32 | int(network.network_address)) >> 32 - network.prefixlen:x}"


def _range_in(label: str) -> IPv4Network | None:
    bits = int(match[1], 16) if (match := _IN_LABEL.match(label)) else 0
    if not _MIN_PREFIX <= (prefix := bits.bit_length() - 1) <= _MAX_PREFIX:
        return None
    return IPv4Network((bits << 32 - prefix & 0xFFFFFFFF, prefix))


@lru_cache(maxsize=8)
def network_of(label: str) -> IPv4Network:
    """Return the tunnel's range in the cluster with this label."""
    return _range_in(label) or DEFAULT_NETWORK


def default_ports(label: str) -> str:
    """Return the cluster's default port mode. One whose label has no range has all ports open."""
    return OWN_PORTS if _range_in(label) else ALL_PORTS


def is_tunnel_address(address: str, network: IPv4Network = DEFAULT_NETWORK) -> bool:
    return bool(host_bytes(address, network))


def unmapped(address: str) -> str:
    """Remove the prefix with which an IPv6 socket reports an IPv4 peer."""
    return address.removeprefix("::ffff:")


def port_beside(gossip_port: int) -> int:
    """Return the port for WireGuard (UDP) and for TLS between the switches (TCP)."""
    return gossip_port + 1


def free_address(key: bytes, taken: Container[str], network: IPv4Network = DEFAULT_NETWORK) -> str | None:
    """Return an unused address, if any. It is derived from the key, so partitioned admins rarely choose the same."""
    start, count = int.from_bytes(key), network.num_addresses - 2
    candidates = (str(network[1 + number % count]) for number in range(start, start + count))
    return next((address for address in candidates if address not in taken), None)


def host_bytes(address: str, network: IPv4Network = DEFAULT_NETWORK) -> bytes:
    """Return the three bytes that identify a tunnel address, or b"" for any other address."""
    try:
        packed = socket.inet_pton(socket.AF_INET, unmapped(address))
    except OSError, ValueError:
        return b""
    return packed[1:] if int.from_bytes(packed) & int(network.netmask) == int(network.network_address) else b""


def may_speak_for(host: str, client: Party | None) -> bool:
    """Return whether `host` may vouch for a client, which must be one of its own programs or an outside client."""
    return client is not None and (client.outside or client.host == host)
