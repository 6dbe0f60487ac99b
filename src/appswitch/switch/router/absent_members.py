"""Members that this host knew before it restarted, and has not heard of since. No I/O.

Gossip introduces only live members. Without this list, commands for all hosts would report success without them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

from appswitch.gossip.member import Member, State
from appswitch.switch.membership import MAX_PEERS, Peer


def still_absent(absent: Iterable[Peer], known: Sequence[Member], departed: Container[str]) -> list[Peer]:
    """`departed`: the hosts that other members have seen leave. A host that was renamed is known by its address."""
    names, places = {member.name for member in known}, {(member.address, member.port) for member in known}
    return [peer for peer in absent if peer[0] not in names and peer[0] not in departed and peer[1:] not in places]


def as_failed(absent: Iterable[Peer]) -> list[Member]:
    return [Member(*peer, State.DEAD, 0) for peer in absent]


def to_save(members: Iterable[Member], own: str) -> list[Peer]:
    peers = [(one.name, one.address, one.port) for one in members if one.state != State.LEFT and one.name != own]
    return sorted(peers)[:MAX_PEERS]
