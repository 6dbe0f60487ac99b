"""Allocates virtual IPs: derives an address from a name, and resolves conflicts between programs and between hosts.

A *claim* is a running program's use of a name and an address. Each host assigns addresses from the claims that it
knows (`assign`). Two hosts that did not know of each other may thus give one address to different users, or to two
names that hash to it. `settle` resolves that, with the same result on every host. A user ID is assumed to mean the same
person on all hosts, as in NFS (RFC 5531, appendix A).
"""

import hashlib
import ipaddress
import itertools
from collections.abc import Callable, Iterable, Mapping
from fnmatch import fnmatchcase
from typing import NamedTuple

from appswitch.model.address import MAPPED, unpack
from appswitch.model.identity import Claim, Identity, Refusal, Tags, link_local, quoted

DEFAULT_RANGE = "100.64.0.0/10"
#: The number of addresses at the start of every range that the switch keeps for itself, such as the resolver (+53).
RESERVED = 256
#: The link-local /24 networks in which clouds serve metadata, roles, DNS and time.
_CLOUD_NETWORKS = (bytes((169, 254, 169)), bytes((169, 254, 170)))


def check_range(text: str) -> ipaddress.IPv4Network:
    """Parse a range for virtual IPs. Raises Refusal if it is invalid or too small."""
    try:
        network = ipaddress.IPv4Network(text)
    except ValueError:
        raise Refusal(f"{quoted(text)} is not an IPv4 range; write it as {DEFAULT_RANGE}") from None
    if network.num_addresses < 4 * RESERVED:
        raise Refusal(f"{text} is too small a range for virtual IPs: give at least a /22")
    return network


def resolver_address(network: ipaddress.IPv4Network) -> str:
    """Return the address to which programs send their DNS queries."""
    return str(network.network_address + 53)


def derived_vip(name: str, network: ipaddress.IPv4Network, attempt: int = 0) -> bytes:
    """Hash a name into the range, which gives the same virtual IP on every host. `attempt` counts collisions."""
    digest = hashlib.sha256(f"{attempt}:{name}".encode()).digest()
    offset = RESERVED + int.from_bytes(digest[:8], "big") % (network.num_addresses - RESERVED - 1)
    return MAPPED + (network.network_address + offset).packed


def is_shared(name: str | None, patterns: Iterable[str]) -> bool:
    """Return whether every user may join this name."""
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
    is_instance_address: Callable[[bytes], bool] = lambda address: False,
    is_real: Callable[[bytes], bool] = lambda address: False,
) -> Identity:
    """Return the identity for a new program. `live` has the current claims by virtual IP.

    A name has one address, and an address belongs to one user. Root may join any address, and anybody may join a name
    that matches a pattern in `shared`. If two names hash to one address, the later one takes its next hash. Raises
    Refusal if the request conflicts with a running program. A client without a name or an address gets a link-local
    one, but none for which `is_real` says that a server has it.
    """
    if ip is None and name is None:
        vip = link_local(seed)
        while vip in live or vip[len(MAPPED) : -1] in _CLOUD_NETWORKS or is_real(vip):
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
        if ip not in live and is_instance_address(ip):
            raise Refusal(f"{unpack(ip)} is the address of one instance of a running program: choose another --ip")
        vip = ip
    elif holder is not None:
        vip, derived = holder.vip, holder.derived
    else:
        assert name is not None
        derived = True
        for attempt in itertools.count():
            vip = derived_vip(name, network, attempt)
            if not is_instance_address(vip) and all(claim.name == name for claim in live.get(vip, ())):
                break
    claims = list(live.get(vip, ()))
    # A shared name opens only the address that it already has.
    open_to_all = is_shared(name, shared) and any(is_shared(claim.name, shared) for claim in claims)
    if uid != 0 and not open_to_all:
        joined = any(claim.uid == uid for claim in claims)
        for claim in claims:
            # The address is still this user's if root has joined it.
            if claim.uid != uid and not (claim.uid == 0 and joined):
                subject = f"the name {name!r}" if claim.name == name and name else f"the address {unpack(vip)}"
                where = f" on host {claim.host}" if claim.host else ""
                raise Refusal(
                    f"{subject} belongs to a running program of user {claim.uid}{where}: choose another, or start "
                    "the switch with --share for it"
                )
    return Identity(name, vip, tags, uid, derived=derived)


class Settlement(NamedTuple):
    """`admitted` has the valid claims, earliest first. While those exist, `barred` programs are unreachable."""

    admitted: list[Claim]
    barred: list[Claim]


def settle(claims: Iterable[Claim]) -> Settlement:
    """Divide the claims to one virtual IP into admitted and barred ones. Every claim must name its host.

    The earliest claim wins. A claim's `stamp` is a logical timestamp that exceeds all that its host knew (Lamport,
    "Time, Clocks, and the Ordering of Events in a Distributed System", 1978). The host's name breaks ties.
    """
    admitted: list[Claim] = []
    barred: list[Claim] = []
    derived_name: str | None = None
    ordered = sorted(claims, key=lambda claim: (claim.stamp, claim.host, claim.uid, claim.name or ""))
    for claim in ordered:
        # As when a program starts, root may join any address, and anybody may join a shared name.
        foreign = claim.uid not in (ordered[0].uid, 0) and not claim.open
        collides = claim.derived and derived_name not in (None, claim.name)
        if foreign or collides:
            barred.append(claim)
            continue
        if claim.derived:
            derived_name = claim.name
        admitted.append(claim)
    return Settlement(admitted, barred)
