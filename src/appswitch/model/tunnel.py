"""The addresses inside the WireGuard tunnel of a secure cluster, and what a source address there proves."""

from __future__ import annotations

from collections.abc import Container

from appswitch.model.policy.party import Party

#: The tunnel's network. RFC 1112 reserves it, so no real network uses it, but Linux routes it like any other.
FIRST_OCTET, NETWORK = 247, "247.0.0.0/8"
#: How messages to the user name the tunnel's devices.
DEVICES = "the devices appswitch* (in iptables: appswitch+)"
_PREFIX = f"{FIRST_OCTET}."
_HOST_COUNT = (1 << 24) - 2


def is_tunnel_address(address: str) -> bool:
    return unmapped(address).startswith(_PREFIX)


def unmapped(address: str) -> str:
    """Remove the prefix with which an IPv6 socket reports an IPv4 peer."""
    return address.removeprefix("::ffff:")


def port_beside(gossip_port: int) -> int:
    """Return the port for WireGuard (UDP) and for TLS between the switches (TCP)."""
    return gossip_port + 1


def free_address(key: bytes, taken: Container[str]) -> str:
    """Return an unused address. It is derived from the host's key, so partitioned admins rarely choose the same."""
    number = int.from_bytes(key)
    while True:
        last_octets = (1 + number % _HOST_COUNT).to_bytes(3)
        address = _PREFIX + ".".join(map(str, last_octets))
        if address not in taken:
            return address
        number += 1


def host_bytes(address: str) -> bytes:
    """Return the three bytes that identify a tunnel address, or b"" for any other address."""
    return bytes(map(int, unmapped(address).split(".")[1:])) if is_tunnel_address(address) else b""


def may_speak_for(host: str, client: Party | None) -> bool:
    """Return whether `host` may vouch for a client, which must be one of its own programs or an outside client."""
    return client is not None and (client.outside or client.host == host)
