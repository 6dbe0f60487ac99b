"""Writes the list of cluster members to the service table, where `appswitch members` reads it.

Gossip supplies each `Member`. The `mirror` has what other hosts have replicated to this one, such as program counts.

A router that restarts finds its predecessor's records in the table, and gossip takes a while to report the same
members again. That must not look as if they had all left and joined. So a member is in one of three states here:

    inherited   The previous router has listed it, and gossip has not reported it yet. A write removes its record
                from the table, but logs no event.
    reported    Gossip knows it, be it alive, suspect, failed or left. An inherited member that is reported in its
                earlier state keeps the time at which it entered that state.
    forgotten   Gossip has dropped it, or it was still inherited at `drop_inherited`. Its record is gone.
"""

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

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


def _if_host(record: dict[str, Any] | None) -> dict[str, Any] | None:
    return record if record and is_switch(record) else None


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


class _StateChange(NamedTuple):
    """When a member entered its state."""

    wall_time: float
    after_boot: int  # in nanoseconds (`linux.events.clock`), which setting the wall clock does not change


class _CachedRecord(NamedTuple):
    """A member's record, which stays valid for as long as the values that it was `made_of` are the same."""

    made_of: object
    record: dict[str, Any]


class MemberList:
    """Updates the table's members, and records changes as events. `own` is this host's name."""

    def __init__(self, table: Table, own: str) -> None:
        self._table = table
        self._own = own
        #: Returns a description of the tunnel to each member, by name.
        self.tunnels: Callable[[], Mapping[str, dict[str, Any] | None]] = dict
        #: The records that the table has now, by name.
        self._listed: dict[str, dict[str, Any]] = table.members()
        #: The records of the members that are *inherited*, by name.
        self._inherited = dict(self._listed)
        #: When each reported member entered its state, by kind and name.
        self._state_changes: dict[tuple[str, str], _StateChange] = {}
        # The remaining fields only save work, because few members change between two writes.
        #: The record of each reported member, by kind and name.
        self._cache: dict[tuple[str, str], _CachedRecord] = {}
        #: Everything that the last write depended on, or None if the next write must not be skipped.
        self._last_inputs: object = None

    def changed(self, name: str, kind: str = SWITCH) -> None:
        """Note that a member has entered another state just now."""
        self._state_changes[kind, name] = _StateChange(time.time(), clock.now())
        self._cache.pop((kind, name), None)
        self._last_inputs = None

    def write(
        self, members: Sequence[Member], gone: Iterable[Member], mirror: Mirror, serf_members: Sequence[Member] = ()
    ) -> None:
        """Write the entries that have changed. `gone` have failed or left, and `serf_members` include the hosts."""
        programs = mirror.programs | {self._own: self._table.program_count()}
        tunnels = self.tunnels()
        last_seen = {member.name: mirror.last_seen(member.name) for member in gone}
        inputs = members, serf_members, programs, tunnels, last_seen
        if inputs != self._last_inputs:
            records = {member.name: self._serf_record(member) for member in serf_members}
            for member in members:
                name = member.name
                records[name] = self._host_record(member, programs.get(name, 0), tunnels.get(name), last_seen.get(name))
            self._write_records(records)
        self._last_inputs = inputs

    def _write_records(self, records: dict[str, dict[str, Any]]) -> None:
        changes: dict[str, dict[str, Any] | None] = {
            name: record
            for name, record in records.items()
            if (listed := self._listed.get(name)) is not record and listed != record
        }
        for name in self._listed.keys() - records.keys():
            changes[name] = None
            for kind in (SWITCH, SERF):
                self._cache.pop((kind, name), None)
                self._state_changes.pop((kind, name), None)
        if changes:
            self._table.set_members(changes)
            events.add(self._table.directory, [entry for item in changes.items() for entry in self._events(*item)])
        self._listed = records
        self._inherited = {name: record for name, record in self._inherited.items() if name not in records}

    def drop_inherited(self) -> None:
        """Record as gone the inherited members that have not appeared since this router started."""
        gone = {name: record for name, record in self._inherited.items() if is_switch(record)}
        self._inherited = {}
        departures = [entry for name, record in gone.items() for entry in event.of_host(name, record, None)]
        events.add(self._table.directory, departures)

    def _events(self, name: str, record: dict[str, Any] | None) -> list[event.Event]:
        """Return the events for a member whose record is now `record`, or None if it is no longer listed."""
        if record is None and name in self._inherited:
            return []  # gossip may still report it
        before = self._listed.get(name) or self._inherited.get(name)
        return event.of_host(name, _if_host(before), _if_host(record))

    def _serf_record(self, member: Member) -> dict[str, Any]:
        cached = self._cache.get((SERF, member.name))
        if cached is not None and cached.made_of == member:
            return cached.record
        record = self._record(member, SERF) | {"tags": tags.unpack(member.meta)}
        self._cache[SERF, member.name] = _CachedRecord(member, record)
        return record

    def _host_record(
        self, member: Member, programs: int, tunnel: dict[str, Any] | None, last_seen: LastSeen | None
    ) -> dict[str, Any]:
        values = member, programs, tunnel, last_seen
        cached = self._cache.get((SWITCH, member.name))
        if cached is not None and cached.made_of == values:
            return cached.record
        record = self._record(member, SWITCH) | {
            "own": member.name == self._own,
            "version": tags.unpack(member.meta).get(host_release.VERSION_TAG, ""),
            "release": release_of(member),
            "programs": programs,
            "tunnel": tunnel,
        }
        if last_seen is not None:
            record |= last_seen._asdict()
        self._cache[SWITCH, member.name] = _CachedRecord(values, record)
        return record

    def _record(self, member: Member, kind: str) -> dict[str, Any]:
        inherited = self._inherited.get(member.name)
        if inherited is not None and inherited["state"] == _STATES[member.state]:
            after_boot = int((since(inherited) - clock.boot()) * 1e9)
            self._state_changes[kind, member.name] = _StateChange(inherited["since"], after_boot)
        change = self._state_changes.setdefault((kind, member.name), _StateChange(time.time(), clock.now()))
        return {
            "address": member.address,
            "port": member.port,
            "state": _STATES[member.state],
            "since": change.wall_time,
            "after_boot": change.after_boot,
            "own": False,
            "version": "",
            "programs": 0,
            "kind": kind,
            "tags": {},
        }
