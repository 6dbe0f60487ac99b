"""The list of members as the table keeps it, for `appswitch members`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from appswitch.gossip import tags
from appswitch.gossip.member import Member, MemberState
from appswitch.linux import clock
from appswitch.model import event
from appswitch.table import events
from appswitch.table.store import Table

if TYPE_CHECKING:
    from appswitch.cluster.mirror import Mirror

#: The tag that has a member's version of AppSwitch.
VERSION = "appswitch"
#: Kinds of members: hosts of the cluster, and others that Serf shows.
SWITCH, SERF = "switch", "serf"
_STATES = {
    MemberState.ALIVE: "alive",
    MemberState.SUSPECT: "suspect",
    MemberState.DEAD: "failed",
    MemberState.LEFT: "left",
}


def is_switch(record: Mapping[str, Any]) -> bool:
    return bool(record.get("kind", SWITCH) == SWITCH)


def since(record: Mapping[str, Any]) -> float:
    """By the wall clock as it is set now."""
    return float(clock.boot() + record["after_boot"] / 1e9 if "after_boot" in record else record["since"])


class MemberList:
    """Written whenever something has changed; `own` is this host's name, `directory` the table's."""

    def __init__(self, table: Table, own: str, directory: str) -> None:
        self._table, self._own, self._directory = table, own, directory
        #: Describes the tunnel to a member.
        self.tunnel_of: Callable[[str], dict[str, Any] | None] = lambda name: None
        #: Since when each is in its state: by the wall clock, and by linux.clock.
        self._since: dict[tuple[str, str], tuple[float, int]] = {}
        self._listed: dict[str, dict[str, Any]] = table.members()
        #: What the router before this one had listed, until this one hears of the member.
        self._inherited = dict(self._listed)
        #: Serf's members, who may be many and change seldom, as they were looked at last.
        self._foreign: dict[str, tuple[Member, dict[str, Any]]] = {}

    def changed(self, name: str, kind: str = SWITCH) -> None:
        """Its state has changed just now."""
        self._since[kind, name] = time.time(), clock.now()
        if kind == SERF:
            self._foreign.pop(name, None)

    def write(self, members: Iterable[Member], mirror: Mirror, foreign: Iterable[Member] = ()) -> None:
        """Keep the list. `foreign`: Serf's members, hosts among them."""
        self._foreign = {member.name: self._of_serf(member) for member in foreign}
        found = {name: record for name, (_, record) in self._foreign.items()}
        found |= {member.name: self._record(member, SWITCH) | self._hosted(member, mirror) for member in members}
        changes: dict[str, dict[str, Any] | None] = {
            name: record
            for name, record in found.items()
            if (listed := self._listed.get(name)) is not record and listed != record
        }
        changes |= dict.fromkeys(self._listed.keys() - found.keys())
        if changes:
            self._table.set_members(changes)
            events.add(self._directory, [one for item in changes.items() for one in self._events(*item)])
        self._listed = found
        self._inherited = {name: record for name, record in self._inherited.items() if name not in found}

    def disinherit(self) -> None:
        """Those who have not been heard of since the start are gone."""
        gone, self._inherited = self._inherited, {}
        hosts = [(name, record) for name, record in gone.items() if is_switch(record)]
        events.add(self._directory, [one for host in hosts for one in event.of_host(*host, None)])

    def _events(self, name: str, record: dict[str, Any] | None) -> list[event.Event]:
        if record is None and name in self._inherited:
            return []
        both = self._listed.get(name) or self._inherited.get(name), record
        return event.of_host(name, *(one if one and is_switch(one) else None for one in both))

    def _of_serf(self, member: Member) -> tuple[Member, dict[str, Any]]:
        known = self._foreign.get(member.name)
        if known is not None and known[0] == member:
            return known
        return member, self._record(member, SERF) | {"tags": tags.unpack(member.meta)}

    def _record(self, member: Member, kind: str) -> dict[str, Any]:
        before = self._inherited.get(member.name)
        if before is not None and before["state"] == _STATES[member.state]:
            self._since[kind, member.name] = before["since"], int((since(before) - clock.boot()) * 1e9)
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

    def _hosted(self, member: Member, mirror: Mirror) -> dict[str, Any]:
        own = member.name == self._own
        return {
            "own": own,
            "version": tags.unpack(member.meta).get(VERSION, ""),
            "programs": self._table.program_count() if own else mirror.programs.get(member.name, 0),
            "tunnel": self.tunnel_of(member.name),
        } | ({} if member.reachable else mirror.last_seen(member.name)._asdict())
