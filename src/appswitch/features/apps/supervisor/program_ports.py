"""Gives the programs of `run --forward` the ports of the machine's localhost on which they listen.

These are the same sockets as the forwarded ports of the focus (`focus_ports.py`), so they survive restarts and upgrades
with their programs. The service table tells the workers which program each user reaches at a port.
"""

import logging
import select
from collections.abc import Callable
from contextlib import closing

from appswitch.channel import messages
from appswitch.linux.events.timers import Timer
from appswitch.linux.sockets.ports import first_unprivileged
from appswitch.model.apps import forwarding
from appswitch.model.apps.focus import MAX_PORTS_PER_PROGRAM, FocusState
from appswitch.model.apps.forwarding import Forwards, UserPort
from appswitch.model.apps.opening import Opening
from appswitch.model.identity import Refusal
from appswitch.model.service import TCP
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.table import changes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds until a failed update is tried again.
_RETRY_DELAY = 1.0

#: A program's number, and a port on which it listens.
_Listener = tuple[int, int]


class ProgramPorts:
    """`save` stores a program's entry for the next supervisor."""

    def __init__(self, context: SupervisorContext, save: Callable[[ProgramEntry], None]) -> None:
        self._context = context
        self._save = save
        self._timer = Timer(context.loop, self.update)
        #: Reports new and closed listeners, while a program has the option.
        self._watcher: changes.Watcher | None = None
        #: Why a listener cannot have the machine's port. That is not tried again, or the port would be taken from a
        #: server of the machine while that restarts.
        self._unavailable: dict[_Listener, str] = {}
        #: Why a listener must wait for a port that another of its user's programs has.
        self._outranked: dict[_Listener, str] = {}
        #: The listeners without a port whose users have been told.
        self._reported: set[_Listener] = set()

    def on_listening(self, worker: Child, message: messages.Listening) -> None:
        """Forward a program's new listener, and let its listen() return."""
        self.update()
        reasons = self._outranked | self._unavailable
        self._reported &= reasons.keys()
        new = sorted(key for key in reasons.keys() - self._reported if key[0] == message.number)
        self._reported.update(new)
        notices = [forwarding.notice(port, reasons[number, port]) for number, port in new]
        self._context.children.send(worker, messages.Forwarded(message.number, message.request, notices))

    def update(self) -> None:
        """Open and close ports to match the listeners, and write the result to the table."""
        entries = {entry.number: entry for entry in self._context.registry.attached() if entry.options.forward}
        if not entries and self._watcher is None:
            return
        try:
            self._watch_listeners()
            with closing(Table(self._context.run_dir.table)) as table:
                self._update(table, entries)
        except OSError as error:
            log.error("cannot update the forwarded ports, will retry: %s", error)
            self._timer.start(_RETRY_DELAY)
            return
        if not entries and self._watcher is not None:
            self._context.loop.close_later([self._watcher.fd])  # the next change removes the FIFO
            self._watcher = None

    def _update(self, table: Table, entries: dict[int, ProgramEntry]) -> None:
        listeners = _listeners(table, entries)
        self._unavailable = {key: reason for key, reason in self._unavailable.items() if key in listeners}
        wanted = [(listeners[key], key[0]) for key in listeners if key not in self._unavailable]
        previous = table.forwards()
        of_applications = FocusState.from_document(table.focus()).winners()
        assigned = forwarding.assign(wanted, previous, of_applications)
        self._outranked = {
            (number, port[1]): forwarding.HELD_BY_APPLICATION if port in of_applications else forwarding.HELD_BY_PROGRAM
            for port, number in wanted
            if assigned.get(port) != number
        }
        # The table comes first, so that it is ready for a port's first client.
        if assigned != previous:
            table.set_forwards(assigned)
        # Opening precedes closing, so that a port stays open while it passes from one program to another.
        forwards = {port: number for port, number in assigned.items() if self._open(entries[number], port[1])}
        for entry in entries.values():
            self._close_others(entry, forwards)
        if forwards != assigned:
            table.set_forwards(forwards)
            self._timer.start(0)  # the next program in line may be able to have the port

    def _open(self, entry: ProgramEntry, port: int) -> bool:
        """Make sure that a program has the machine's port. If that is impossible, record why and return False."""
        places = Opening(port, port).places()
        if places[0] in entry.places:
            return True
        held_count = len(entry.places)
        if held_count + len(places) > 2 * MAX_PORTS_PER_PROGRAM:
            self._unavailable[entry.number, port] = f"a program can have at most {MAX_PORTS_PER_PROGRAM}"
            return False
        try:
            published_ports.add(entry, places, self._context.registry.entries.values(), entry.identity.uid)
        except Refusal as refusal:
            log.debug("port %d of %s is not forwarded: %s", port, entry.identity.label, refusal)
            # The reason names no other program, because one in a sandbox may read it.
            needs_root = entry.identity.uid != 0 and port < first_unprivileged()
            self._unavailable[entry.number, port] = "it requires root" if needs_root else "it is in use there"
            return False
        self._save(entry)
        self._send(entry, messages.OpenPorts(entry.number, entry.places[held_count:], entry.fds["ports"][held_count:]))
        return True

    def _close_others(self, entry: ProgramEntry, forwards: Forwards) -> None:
        """Take from a program the ports that no longer lead to it."""
        uid = entry.identity.uid
        if lost := [place for place in entry.forwarded_places if forwards.get((uid, place.host_port)) != entry.number]:
            self._send(entry, messages.ClosePorts(entry.number, lost))
            fds = published_ports.release_some(entry, lost, self._context.registry.entries.values())
            self._save(entry)
            self._context.loop.close_later(fds)

    def _send(self, entry: ProgramEntry, message: messages.OpenPorts | messages.ClosePorts) -> None:
        self._context.children.send(self._context.roles.workers[entry.worker], message, entry.number)

    def _watch_listeners(self) -> None:
        if self._watcher is None:
            self._watcher = changes.Watcher(self._context.run_dir.table, changes.SERVICES)
            self._context.loop.watch(self._watcher.fd, select.EPOLLIN, self._on_listeners)

    def _on_listeners(self, _events: int) -> None:
        if self._watcher is not None:
            self._watcher.clear()
            self.update()


def _listeners(table: Table, entries: dict[int, ProgramEntry]) -> dict[_Listener, UserPort]:
    """Return the listeners of these programs that want a port, oldest first."""
    rows = [row for number in entries for row in table.services(number, TCP)]
    return {
        (row.program, row.port): (entries[row.program].identity.uid, row.port)
        for row in sorted(rows, key=lambda row: row.since)
        if published_ports.wants_forwarding(entries[row.program], row)
    }
