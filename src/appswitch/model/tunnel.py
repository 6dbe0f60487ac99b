"""Addresses in the WireGuard tunnel of a secure cluster, and what a source address there proves."""

from __future__ import annotations

from collections.abc import Container

from appswitch.model.policy.party import Party

#: Reserved by RFC 1112, so that no real network has it. Linux routes it like any other.
FIRST_OCTET, NETWORK = 247, "247.0.0.0/8"
DEVICES = "the devices appswitch* (in iptables: appswitch+)"
_PREFIX = f"{FIRST_OCTET}."
_HOSTS = (1 << 24) - 2


def has(address: str) -> bool:
    return plain(address).startswith(_PREFIX)


def plain(address: str) -> str:
    """An IPv6 socket reports an IPv4 peer as mapped."""
    return address.removeprefix("::ffff:")


def port_beside(gossip_port: int) -> int:
    """For WireGuard (UDP) and for TLS between the switches (TCP)."""
    return gossip_port + 1


def free_address(key: bytes, taken: Container[str]) -> str:
    """Derived from the host's key, so that two admins who cannot reach each other rarely choose the same."""
    number = int.from_bytes(key)
    while (address := _PREFIX + ".".join(map(str, (1 + number % _HOSTS).to_bytes(3)))) in taken:
        number += 1
    return address


def mark(address: str) -> bytes:
    """The three bytes that identify a tunnel address; none for any other."""
    return bytes(map(int, plain(address).split(".")[1:])) if has(address) else b""


def may_speak_for(host: str, client: Party | None) -> bool:
    """A host vouches for its own programs, and for clients from outside."""
    return client is not None and (client.outside or client.host == host)
