"""Decides who holds a virtual IP when several hosts claim it. Every host reaches the same result. Pure.

Each host assigns addresses from what it knows at the time (`virtual_ip.assign`). Two hosts that did not know of each
other may thus give one address to different users, or to two names that hash to it. The earliest claim wins. Claims are
ordered by logical timestamps: a claim's `stamp` exceeds all that its host knew (Lamport, "Time, Clocks, and the
Ordering of Events in a Distributed System", 1978). The host's name breaks ties.

A user ID is assumed to mean the same person on every host of a cluster, as in NFS (RFC 5531, appendix A).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model.identity import Claim


class Settlement(NamedTuple):
    """`admitted` has the valid claims, earliest first. While those exist, `barred` programs are unreachable."""

    admitted: list[Claim]
    barred: list[Claim]


def settle(claims: Iterable[Claim]) -> Settlement:
    """Divide the claims to one virtual IP into admitted and barred ones. Every claim must name its host."""
    admitted: list[Claim] = []
    barred: list[Claim] = []
    owner_uid: int | None = None
    derived_name: str | None = None
    for claim in sorted(claims, key=_order):
        if owner_uid is None:
            owner_uid = claim.uid
        # As when a program starts, root may join any address, and anybody may join a shared name.
        foreign = claim.uid not in (owner_uid, 0) and not claim.open
        collides = claim.derived and derived_name not in (None, claim.name)
        if foreign or collides:
            barred.append(claim)
            continue
        if claim.derived:
            derived_name = claim.name
        admitted.append(claim)
    return Settlement(admitted, barred)


def _order(claim: Claim) -> tuple[int, str, int, str]:
    return claim.stamp, claim.host, claim.uid, claim.name or ""
