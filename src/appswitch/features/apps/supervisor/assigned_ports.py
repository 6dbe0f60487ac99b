"""Gives a port of the host to a running program, or takes it away, for the focus and for `run --forward` alike.

Such a port is among the program's `places`, so it survives restarts and upgrades with it.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass

from appswitch.control.channel import messages
from appswitch.features.apps.supervisor.idle_ports import IdlePorts
from appswitch.model.apps.focus import MAX_PORTS_PER_PROGRAM
from appswitch.model.identity import Refusal
from appswitch.model.options.exposure import PublishedSocket
from appswitch.switch import published_ports
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext

log = logging.getLogger("appswitch.supervisor")


@dataclass(eq=False, repr=False)
class AssignedPorts:
    """`save` stores a program's entry for the next supervisor."""

    _context: SupervisorContext
    _save: Callable[[ProgramEntry], None]
    _idle_ports: IdlePorts

    def add(self, entry: ProgramEntry, places: list[PublishedSocket], *, names_holder: bool) -> str | None:
        """Bind one port for a program, and pass it to its worker. Return the reason if that is impossible.

        Without `names_holder`, the reason names no other program, because one in a sandbox may read it.
        """
        earlier_count, entries = len(entry.places), self._context.registry.entries.values()
        if earlier_count + len(places) > 2 * MAX_PORTS_PER_PROGRAM:
            return f"a program can have at most {MAX_PORTS_PER_PROGRAM} ports of the host"
        self._idle_ports.give_up(places)
        try:
            published_ports.add(entry, places, entries, entry.identity.uid)
        except Refusal as refusal:
            log.debug("%s does not get port %d: %s", entry.identity.label, places[0].host_port, refusal)
            return published_ports.why_unavailable(entry, places, entries if names_holder else None)
        self._save(entry)
        self._send(
            entry, messages.OpenPorts(entry.number, entry.places[earlier_count:], entry.fds["ports"][earlier_count:])
        )
        return None

    def release(self, entry: ProgramEntry, places: list[PublishedSocket]) -> list[int]:
        """Take these ports from a program. Return their sockets, for the caller to close."""
        if not places:
            return []
        self._send(entry, messages.ClosePorts(entry.number, places))
        fds = published_ports.release_some(entry, places, self._context.registry.entries.values())
        self._save(entry)
        return fds

    def _send(self, entry: ProgramEntry, message: messages.OpenPorts | messages.ClosePorts) -> None:
        self._context.children.send(self._context.roles.workers[entry.worker], message, entry.number)
