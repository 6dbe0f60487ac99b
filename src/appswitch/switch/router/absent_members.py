"""Tracks the cluster members that this host knew before it restarted, and has not seen since.

Gossip introduces only live members. Without this list, commands for all hosts would report success without them. A host
is on *standby* if its switch has left the cluster while its programs still run.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from contextlib import suppress

from appswitch.gossip.member import Member, MemberState
from appswitch.switch.membership import MAX_PEERS, Peer
from appswitch.table.records import STANDBY, Records

#: The key of a `STANDBY` record that lists other members.
_OTHERS_KEY = "others"


class AbsentMembers:
    """The members saved before the restart, as (name, address, port), that gossip has not found yet."""

    def __init__(self, records: Records, saved: Iterable[Peer]) -> None:
        self._records, self._absent = records, list(saved)

    def as_failed(self, known: Sequence[Member], departed: Container[str]) -> list[Member]:
        """Return the absent members not in `known`, as failed. Those in `departed` (left) count only on standby."""
        if not self._absent:
            return []
        # A host that was renamed is recognized by its address.
        names, addresses = {member.name for member in known}, {(member.address, member.port) for member in known}
        self._absent = [peer for peer in self._absent if peer[0] not in names and peer[1:] not in addresses]
        reports = [record.value for record in self._records.of_kind(STANDBY) if isinstance(record.value, list)]
        return [
            Member(*peer, MemberState.DEAD, 0)
            for peer in self._absent
            if peer[0] not in departed or any(peer[0] in report for report in reports)
        ]

    def report_standby(self, names: Iterable[str]) -> None:
        """Publish which members are on standby, for the benefit of hosts that restart later."""
        report = sorted(names)[:MAX_PEERS] or None
        if report != self._records.get(STANDBY, _OTHERS_KEY):
            with suppress(OSError):  # the next call retries
                self._records.put(STANDBY, _OTHERS_KEY, report)

    def forget(self) -> None:
        self._absent = []


def to_save(members: Iterable[Member], own_name: str, standby: Container[str]) -> list[Peer]:
    """Return the other members to save for a restart: those that have not left, or are on standby."""
    counted = (
        member
        for member in members
        if member.name != own_name and (member.state != MemberState.LEFT or member.name in standby)
    )
    return sorted((member.name, member.address, member.port) for member in counted)[:MAX_PEERS]
