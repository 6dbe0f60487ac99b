"""Chooses the ports of the machine that programs with `run --forward` get. They rank below every copy.

`focus.py` calls this whenever it has moved the copies' ports. The service table tells the workers which program each
user reaches at a port.
"""

from appswitch.control.channel import messages
from appswitch.features.apps.supervisor.assigned_ports import AssignedPorts
from appswitch.model.apps import forwarding
from appswitch.model.apps.focus import FocusState
from appswitch.model.apps.forwarding import UserPort
from appswitch.model.apps.opening import Opening
from appswitch.model.service import TCP
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table.store import Table

#: A program's number, and a port on which it listens.
_Listener = tuple[int, int]


class ProgramPorts:
    """The forwarded ports of the programs that belong to no copy."""

    def __init__(self, context: SupervisorContext, assigned: AssignedPorts) -> None:
        self._context = context
        self._assigned = assigned
        #: Why a listener cannot have the machine's port. That is not tried again, or the port would be taken from a
        #: server of the machine while that restarts.
        self._unavailable: dict[_Listener, str] = {}
        #: Why a listener must wait for a port that another of its user's programs has.
        self._outranked: dict[_Listener, str] = {}
        #: The listeners without a port whose users have been told.
        self._reported: set[_Listener] = set()

    def on_listening(self, worker: Child, message: messages.Listening) -> None:
        """Let a program's listen() return, after the update that has forwarded its new listener."""
        reasons = self._outranked | self._unavailable
        self._reported &= reasons.keys()
        new = sorted(key for key in reasons.keys() - self._reported if key[0] == message.number)
        self._reported.update(new)
        notices = [forwarding.notice(port, reasons[number, port]) for number, port in new]
        self._context.children.send(worker, messages.Forwarded(message.number, message.request, notices))

    def programs(self) -> dict[int, ProgramEntry]:
        return {entry.number: entry for entry in self._context.registry.attached() if entry.options.forward}

    def update(self, table: Table, state: FocusState) -> bool:
        """Open and close ports to match the listeners. Return False if that needs another round. Raises OSError."""
        entries = self.programs()
        listeners = _listeners(table, entries)
        self._unavailable = {key: reason for key, reason in self._unavailable.items() if key in listeners}
        wanted = [(listeners[key], key[0]) for key in listeners if key not in self._unavailable]
        previous = table.forwards()
        of_applications = state.winners()
        assigned = forwarding.assign(wanted, previous, of_applications)
        self._outranked = {
            (number, port[1]): forwarding.TAKEN_BY_APPLICATION
            if port in of_applications
            else forwarding.TAKEN_BY_PROGRAM
            for port, number in wanted
            if assigned.get(port) != number
        }
        # The table comes first, so that it is ready for a port's first client.
        if assigned != previous:
            table.set_forwards(assigned)
        # Opening precedes closing, so that a port stays open while it passes from one program to another.
        forwards = {port: number for port, number in assigned.items() if self._open(entries[number], port[1])}
        for entry in entries.values():
            uid = entry.identity.uid
            lost = [place for place in entry.forwarded_places if forwards.get((uid, place.host_port)) != entry.number]
            if lost:
                self._context.loop.close_later(self._assigned.release(entry, lost))
        if forwards != assigned:
            table.set_forwards(forwards)
        return forwards == assigned  # otherwise the next program in line may be able to have the port

    def _open(self, entry: ProgramEntry, port: int) -> bool:
        """Make sure that a program has the machine's port. If that is impossible, record why and return False."""
        places = Opening(port, port).places()
        if places[0] not in entry.places and (reason := self._assigned.add(entry, places, names_holder=False)):
            self._unavailable[entry.number, port] = reason
            return False
        return True


def _listeners(table: Table, entries: dict[int, ProgramEntry]) -> dict[_Listener, UserPort]:
    """Return the listeners of these programs that want a port, oldest first."""
    rows = [row for number in entries for row in table.services(number, TCP)]
    return {
        (row.program, row.port): (entries[row.program].identity.uid, row.port)
        for row in sorted(rows, key=lambda row: row.since)
        if published_ports.wants_forwarding(entries[row.program], row)
    }
