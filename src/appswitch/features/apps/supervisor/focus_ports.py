"""Moves ports of the host between the programs of *copies* (running applications), as the focus demands.

A port of `--expose` goes to the highest copy that wants it. A *forwarded* port is a socket like those of `--open`,
which a program holds for as long as it listens on that port and its copy forwards.
"""

from dataclasses import dataclass

from appswitch.features.apps.supervisor.assigned_ports import AssignedPorts
from appswitch.model.apps.focus import CopyKey, FocusState, RankedCopy
from appswitch.model.apps.opening import Opening
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.service import TCP
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.table.store import Table

#: The programs of each copy.
Members = dict[CopyKey, list[ProgramEntry]]
#: The programs of a copy that listen on each port.
Listening = dict[int, list[ProgramEntry]]


def record_exposed(table: Table, members: Members) -> None:
    """Update which ports of `--expose` the programs hold, for an egress gateway on this host. Raises OSError."""
    for entry in (entry for entries in members.values() for entry in entries if entry.options.expose):
        record = entry.record()
        if (stored := table.program(entry.number)) and stored.get("exposed") != record.get("exposed"):
            table.put_program(entry.number, record)


def listening(table: Table, entries: list[ProgramEntry]) -> Listening:
    """Return a copy's TCP ports. If several of its virtual hosts have a port, the outermost one gets it."""
    ports: Listening = {}
    for entry in sorted(entries, key=lambda entry: (len(entry.identity.name or ""), entry.identity.name or "")):
        rows = table.services(entry.number, TCP)
        for port in {row.port for row in rows if Opening(row.port, row.port).is_for(row)}:
            holders = ports.setdefault(port, [])
            if not holders or holders[0].identity.name == entry.identity.name:
                holders.append(entry)
    return ports


@dataclass(eq=False, repr=False)
class FocusPorts:
    """Decides for the programs of copies, and records in each copy what it has got."""

    _assigned: AssignedPorts

    def revoke(self, state: FocusState, members: Members, wanted: dict[CopyKey, Listening]) -> list[int]:
        """Take ports from the programs that may no longer have them. Return their sockets, for the caller to close."""
        fds: list[int] = []
        demands: list[tuple[int, PublishedSocket]] = []  # of the higher copies, with their users
        for copy in state.copies:
            ports, entries = wanted.get(copy.key, {}), members.get(copy.key, [])
            for entry in entries:
                lost = [place for place in entry.forwarded_places if entry not in ports.get(place.host_port, ())]
                for places in (item.places() for item in entry.options.expose):
                    if any(uid == copy.uid and demand.overlaps(place) for uid, demand in demands for place in places):
                        lost += [place for place in places if place in entry.places]
                fds += self._assigned.release(entry, lost)
            for item in (item for entry in entries for item in entry.options.expose):
                if state.rival(copy.key, item.places()) is None:
                    demands += [(copy.uid, place) for place in item.places()]
        return fds

    def grant(self, state: FocusState, members: Members, wanted: dict[CopyKey, Listening]) -> bool:
        """Give programs the ports that they lack, and record the outcome. Return whether any was given."""
        granted = False
        for copy in state.copies:
            entries, ports = members.get(copy.key, []), wanted.get(copy.key, {})
            # A taken port is not tried again, or it would be taken from a server of the host while that restarts.
            copy.taken, copy.forwarded = {port: why for port, why in copy.taken.items() if port in ports}, {}
            for entry in entries:
                for item in published_ports.missing_exposures(entry):
                    if state.rival(copy.key, item.places()) is None:
                        granted |= self._add(copy, entry, item.places())
            for port, holders in sorted(ports.items()):
                if port not in copy.taken:
                    granted |= self._forward(copy, entries, port, holders)
        return granted

    def _forward(self, copy: RankedCopy, entries: list[ProgramEntry], port: int, holders: list[ProgramEntry]) -> bool:
        """Forward one port, unless the copy's own options already use it. Return whether a socket was added."""
        places = Opening(port, port).places()
        for entry in entries:
            for item in entry.declared_ports:
                if any(own.overlaps(place) for own in item.places() for place in places):
                    if item.port != port:
                        copy.taken[port] = f"it leads to port {item.port} of {entry.identity.label}"
                    return False
        added = [self._add(copy, entry, places) for entry in holders if places[0] not in entry.places]
        if any(places[0] in entry.places for entry in holders):
            copy.forwarded[port] = holders[0].identity.name or ""
            copy.remember((), places)
        return any(added)

    def _add(self, copy: RankedCopy, entry: ProgramEntry, places: list[PublishedSocket]) -> bool:
        """Bind one port for a program, and pass it to its worker. If that is impossible, record why."""
        port = places[0].host_port
        if (reason := self._assigned.add(entry, places, names_holder=True)) is not None:
            copy.taken[port] = reason
            return False
        copy.taken.pop(port, None)
        return True
