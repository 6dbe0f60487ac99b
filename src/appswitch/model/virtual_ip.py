"""Allocates virtual IPs: derives an address from a name, and resolves conflicts with running programs. Pure."""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from appswitch.model.address import MAPPED, unpack
from appswitch.model.identity import Claim, Identity, Refusal, Tags, link_local, quoted

DEFAULT_RANGE = "100.64.0.0/10"
#: Left out of every range: network address, resolver (+53) and neighbours, for the switch itself.
RESERVED = 256


def check_range(text: str) -> ipaddress.IPv4Network:
    try:
        network = ipaddress.IPv4Network(text)
    except ValueError:
        raise Refusal(f"{quoted(text)} is not an IPv4 range; write it as {DEFAULT_RANGE}") from None
    if network.num_addresses < 4 * RESERVED:
        raise Refusal(f"{text} is too small a range for virtual IPs: give at least a /22")
    return network


def resolver_address(network: ipaddress.IPv4Network) -> str:
    """Where programs send their DNS queries."""
    return str(network.network_address + 53)


def derived_vip(name: str, network: ipaddress.IPv4Network, attempt: int = 0) -> bytes:
    """The name's virtual IP: a hash into the range, so the same on every host; `attempt` counts collisions."""
    digest = hashlib.sha256(f"{attempt}:{name}".encode()).digest()
    offset = RESERVED + int.from_bytes(digest[:8], "big") % (network.num_addresses - RESERVED - 1)
    return MAPPED + (network.network_address + offset).packed


def is_shared(name: str | None, patterns: Iterable[str]) -> bool:
    """May every user join this name?"""
    return name is not None and any(fnmatchcase(name, pattern) for pattern in patterns)


def assign(
    *,
    name: str | None,
    ip: bytes | None,
    tags: Tags,
    uid: int,
    live: Mapping[bytes, Iterable[Claim]],
    network: ipaddress.IPv4Network,
    seed: bytes,
    shared: Iterable[str] = (),
) -> Identity:
    """The identity a request gets, given the live ones by virtual IP; `Refusal` when it would take another's.

    A name stands for one address and an address belongs to one user (root may join any; `shared` holds
    patterns of names that everybody may join). Of two names that hash to one address the first to live keeps
    it and the other takes the next of its own sequence.
    """
    if ip is None and name is None:
        vip = link_local(seed)
        while vip in live:
            seed += b"+"
            vip = link_local(seed)
        return Identity(None, vip, tags, uid, named=False)
    by_name = {claim.name: claim for claims in live.values() for claim in claims if claim.name}
    holder = by_name.get(name) if name else None
    if holder is not None and ip is not None and holder.vip != ip:
        raise Refusal(
            f"the name {name!r} already resolves to {unpack(holder.vip)}, not {unpack(ip)}: leave --ip out, give "
            "that address, or choose another name"
        )
    derived = False
    if ip is not None:
        vip = ip
    elif holder is not None:
        vip, derived = holder.vip, holder.derived
    else:
        assert name is not None
        attempt = 0
        vip = derived_vip(name, network, attempt)
        while any(claim.name != name for claim in live.get(vip, ())):
            attempt += 1
            vip = derived_vip(name, network, attempt)
        derived = True
    claims = list(live.get(vip, ()))
    # A shared name opens the address that it lives at, and no other one.
    open_to_all = is_shared(name, shared) and any(is_shared(claim.name, shared) for claim in claims)
    if uid != 0 and not open_to_all:
        joined = any(claim.uid == uid for claim in claims)
        for claim in claims:
            # root may have joined this user's programs: they are still this user's
            if claim.uid != uid and not (claim.uid == 0 and joined):
                what = f"the name {name!r}" if claim.name == name and name else f"the address {unpack(vip)}"
                where = f" on host {claim.host}" if claim.host else ""
                raise Refusal(
                    f"{what} belongs to a running program of user {claim.uid}{where}: choose another, or start "
                    "the switch with --share for it"
                )
    return Identity(name, vip, tags, uid, derived=derived)
