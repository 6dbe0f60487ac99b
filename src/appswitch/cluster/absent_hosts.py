"""Remembers the hosts that gossip does not know, so that this host can keep looking for them. This module does no I/O.

A host is *absent* if it was saved before this router started, and has not been seen since. It counts as a failed
member. After a day of failure or absence, a host is *missing*: it is no member any more, but is still retried.
"""

from collections.abc import Container, Iterable, Sequence

from appswitch.cluster.gossip.member import Member, MemberState

#: Beyond this number, the hosts that have been missing longest are forgotten.
MAX_MISSING = 256
#: This many members repeat each removal, so that it outlasts its author without costing every host a record.
_REPEATERS = 3


class AbsentHosts:
    """The `absent` hosts, and the `missing` ones, oldest first. Each is given by its name, address and gossip port."""

    def __init__(self, absent: Iterable[tuple[str, str, int]], missing: Iterable[tuple[str, str, int]]) -> None:
        self.absent = [Member(*host, MemberState.DEAD, incarnation=0) for host in absent]
        self.missing = [Member(*host, MemberState.DEAD, incarnation=0) for host in missing]
        self._failed: list[Member] = []

    def observe(self, gossiped: Sequence[Member]) -> None:
        """Take over the failed members that gossip has forgotten, and drop the hosts that it knows again."""
        failed_before = self._failed
        self._failed = [member for member in gossiped if member.state == MemberState.DEAD]
        if not (failed_before or self.absent or self.missing):
            return
        names = {member.name for member in gossiped}
        addresses = {(member.address, member.port) for member in gossiped}

        def unknown(hosts: list[Member]) -> list[Member]:
            # A host that was renamed is recognized by its address.
            return [host for host in hosts if host.name not in names and (host.address, host.port) not in addresses]

        self.absent = unknown(self.absent)
        self.missing = unknown(self.missing + failed_before)[-MAX_MISSING:]

    def expire(self) -> None:
        """Turn the absent hosts into missing ones. Call this a day after the start."""
        self.missing = (self.missing + self.absent)[-MAX_MISSING:]
        self.absent = []

    def forget(self, names: Container[str]) -> None:
        self.absent = [host for host in self.absent if host.name not in names]
        self.missing = [host for host in self.missing if host.name not in names]


def removals_to_publish(own_name: str, own: Sequence[str], reported: Iterable[str], others: Sequence[str]) -> list[str]:
    """Return the removed hosts that this one publishes, given those that it and the live `others` publish now.

    A host that is back is withdrawn. The first members by name repeat what others report, as far as they have room.
    """
    is_repeater = sum(name < own_name for name in others) < _REPEATERS
    live = {own_name, *others}
    names = dict.fromkeys([*own, *(reported if is_repeater else ())])
    return [name for name in names if name not in live][:MAX_MISSING]
