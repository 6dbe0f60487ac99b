"""Members that this host knew before it restarted, and has not heard of since.

Gossip introduces only live members. Without this list, commands for all hosts would report success without them.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from contextlib import suppress

from appswitch.gossip.member import Member, MemberState
from appswitch.switch.membership import MAX_PEERS, Peer
from appswitch.table.records import STANDBY, Records

#: The key of a `STANDBY` record that lists other members.
_OTHERS = "others"


class AbsentMembers:
    def __init__(self, records: Records, saved: Iterable[Peer]) -> None:
        self._records, self._absent = records, list(saved)

    def as_failed(self, known: Sequence[Member], departed: Container[str]) -> list[Member]:
        """`departed`: the hosts that others have seen leave. These count only if they have programs on standby."""
        if not self._absent:
            return []
        # A host that was renamed is known by its address.
        names, places = {member.name for member in known}, {(member.address, member.port) for member in known}
        self._absent = [peer for peer in self._absent if peer[0] not in names and peer[1:] not in places]
        reports = [record.value for record in self._records.of_kind(STANDBY) if isinstance(record.value, list)]
        return [
            Member(*peer, MemberState.DEAD, 0)
            for peer in self._absent
            if peer[0] not in departed or any(peer[0] in report for report in reports)
        ]

    def report_standby(self, names: Iterable[str]) -> None:
        """For hosts that restart later: these members have left, but their programs still run."""
        report = sorted(names)[:MAX_PEERS] or None
        if report != self._records.get(STANDBY, _OTHERS):
            with suppress(OSError):  # the next call retries
                self._records.put(STANDBY, _OTHERS, report)

    def forget(self) -> None:
        self._absent = []


def to_save(members: Iterable[Member], own: str, standby: Container[str]) -> list[Peer]:
    counted = (one for one in members if one.name != own and (one.state != MemberState.LEFT or one.name in standby))
    return sorted((one.name, one.address, one.port) for one in counted)[:MAX_PEERS]
