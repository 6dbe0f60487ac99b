"""Writes the list of cluster members to the service table, where `appswitch members` reads it.

Gossip supplies each `Member`. The `mirror` has what other hosts have replicated to this one, such as program counts.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from appswitch.cluster.gossip import tags
from appswitch.cluster.gossip.member import Member, MemberState
from appswitch.linux.events import clock
from appswitch.model.cluster import host_release
from appswitch.model.telemetry import event
from appswitch.table.store import Table
from appswitch.table.telemetry import events
lazy from appswitch.cluster.mirror import LastSeen, Mirror

#: The kinds of member: hosts of the cluster, and other agents that are known through Serf.
SWITCH = "switch"
SERF = "serf"
_STATES = {
    MemberState.ALIVE: "alive",
    MemberState.SUSPECT: "suspect",
    MemberState.DEAD: "failed",
    MemberState.LEFT: "left",
}


def is_switch(record: Mapping[str, Any]) -> bool:
    return bool(record.get("kind", SWITCH) == SWITCH)


def release_of(member: Member) -> int | None:
    """Return a member's release number, or None if that is unknown."""
    return host_release.number_in(tags.unpack(member.meta))


def incompatible(records: Mapping[str, Mapping[str, Any]]) -> dict[str, int]:
    """Return the release numbers of the hosts among these records that are incompatible, and have not left."""
    present = {name: record.get("release") for name, record in records.items() if record["state"] != "left"}
    return host_release.incompatible(present)


def since(record: Mapping[str, Any]) -> float:
    """Return when a member entered its state, according to the wall clock as it is set now."""
    return float(clock.boot() + record["after_boot"] / 1e9 if "after_boot" in record else record["since"])


class MemberList:
    """Updates the table's members, and records changes as events. `own` is this host's name."""

    def __init__(self, table: Table, own: str) -> None:
        self._table = table
        self._own = own
        #: Returns a description of the tunnel to each member, by name.
        self.tunnels: Callable[[], Mapping[str, dict[str, Any] | None]] = dict
        #: The time at which each member entered its state, by the wall clock and by `linux.events.clock`.
        self._since: dict[tuple[str, str], tuple[float, int]] = {}
        self._listed: dict[str, dict[str, Any]] = table.members()
        #: The entries from before a restart of the router (gossip) process. Each stays until gossip reports it.
        self._inherited = dict(self._listed)
        #: Each member's record with the values that it was made of, by kind and name. Few change between two writes.
        self._records: dict[tuple[str, str], tuple[object, dict[str, Any]]] = {}
        #: Everything that the last write depended on.
        self._inputs: object = None

    def changed(self, name: str, kind: str = SWITCH) -> None:
        self._since[kind, name] = time.time(), clock.now()
        self._records.pop((kind, name), None)
        self._inputs = None

    def write(
        self, members: Sequence[Member], gone: Iterable[Member], mirror: Mirror, serf_members: Sequence[Member] = ()
    ) -> None:
        """Write the entries that have changed. `gone` have failed or left, and `serf_members` include the hosts."""
        programs = mirror.programs | {self._own: self._table.program_count()}
        tunnels = self.tunnels()
        last_seen = {member.name: mirror.last_seen(member.name) for member in gone}
        inputs = members, serf_members, programs, tunnels, last_seen
        if inputs != self._inputs:
            records = {member.name: self._serf_record(member) for member in serf_members}
            for member in members:
                name = member.name
                records[name] = self._host_record(member, programs.get(name, 0), tunnels.get(name), last_seen.get(name))
            self._write_records(records)
        self._inputs = inputs

    def _write_records(self, records: dict[str, dict[str, Any]]) -> None:
        changes: dict[str, dict[str, Any] | None] = {
            name: record
            for name, record in records.items()
            if (listed := self._listed.get(name)) is not record and listed != record
        }
        for name in self._listed.keys() - records.keys():
            changes[name] = None
            for kind in (SWITCH, SERF):
                self._records.pop((kind, name), None)
                self._since.pop((kind, name), None)
        if changes:
            self._table.set_members(changes)
            events.add(self._table.directory, [entry for item in changes.items() for entry in self._events(*item)])
        self._listed = records
        self._inherited = {name: record for name, record in self._inherited.items() if name not in records}

    def drop_inherited(self) -> None:
        """Record as gone the inherited members that have not appeared since this router started."""
        gone = self._inherited
        self._inherited = {}
        hosts = [(name, record) for name, record in gone.items() if is_switch(record)]
        events.add(self._table.directory, [entry for host in hosts for entry in event.of_host(*host, None)])

    def _events(self, name: str, record: dict[str, Any] | None) -> list[event.Event]:
        if record is None and name in self._inherited:
            return []
        before_and_after = self._listed.get(name) or self._inherited.get(name), record
        return event.of_host(name, *(entry if entry and is_switch(entry) else None for entry in before_and_after))

    def _serf_record(self, member: Member) -> dict[str, Any]:
        cached = self._records.get((SERF, member.name))
        if cached is not None and cached[0] == member:
            return cached[1]
        record = self._record(member, SERF) | {"tags": tags.unpack(member.meta)}
        self._records[SERF, member.name] = member, record
        return record

    def _host_record(
        self, member: Member, programs: int, tunnel: dict[str, Any] | None, last_seen: LastSeen | None
    ) -> dict[str, Any]:
        values = member, programs, tunnel, last_seen
        cached = self._records.get((SWITCH, member.name))
        if cached is not None and cached[0] == values:
            return cached[1]
        record = self._record(member, SWITCH) | {
            "own": member.name == self._own,
            "version": tags.unpack(member.meta).get(host_release.VERSION_TAG, ""),
            "release": release_of(member),
            "programs": programs,
            "tunnel": tunnel,
        }
        if last_seen is not None:
            record |= last_seen._asdict()
        self._records[SWITCH, member.name] = values, record
        return record

    def _record(self, member: Member, kind: str) -> dict[str, Any]:
        inherited = self._inherited.get(member.name)
        if inherited is not None and inherited["state"] == _STATES[member.state]:
            self._since[kind, member.name] = inherited["since"], int((since(inherited) - clock.boot()) * 1e9)
        wall, after_boot = self._since.setdefault((kind, member.name), (time.time(), clock.now()))
        return {
            "address": member.address,
            "port": member.port,
            "state": _STATES[member.state],
            "since": wall,
            "after_boot": after_boot,
            "own": False,
            "version": "",
            "programs": 0,
            "kind": kind,
            "tags": {},
        }
