"""Implements `--health-cut`: closes an unhealthy program's incoming TCP connections when its worker asks for that.

It finds and closes sockets as `policy apply --cut` does. An `End` is one side of a connection.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from functools import partial

from appswitch.switch.policy import cut_sockets
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext

log = logging.getLogger("appswitch.supervisor")


class HealthCuts:
    """Runs each cut in a forked process. The worker repeats its request, so one that cannot run now is dropped."""

    def __init__(self, context: SupervisorContext, view: Callable[[], View]) -> None:
        self._context = context
        self._view = view
        self._running: set[int] = set()

    def start(self, number: int, ports: Collection[int]) -> None:
        entry = self._context.registry.entries.get(number)
        if entry is None or number in self._running:
            return
        work = partial(_cut, self._view(), entry, ports)
        keep = [entry.diags.queries]
        try:
            self._context.forks.spawn("appswitch-cut", work, keep, on_exit=lambda _: self._running.remove(number))
        except OSError as error:
            log.error("%s is unhealthy, but its connections stay open for now: %s", entry.identity.label, error)
        else:
            self._running.add(number)


def _cut(view: View, entry: ProgramEntry, ports: Collection[int]) -> None:
    """Close the connections to these ports, except those that the program has made to itself."""
    stored = cut_sockets.recorded_ends(view)
    stored += [connection.end for connection in view.sockets.connections(view.run_dir.table)]
    ends = [end for end in stored if end.program == entry.number]
    outgoing = {(end.local, end.peer) for end in ends if not end.server}
    incoming = (end for end in ends if end.server and end.local[1] in ports and (end.peer, end.local) not in outgoing)
    if count := cut_sockets.abort_all([entry], {end.cookie for end in incoming}):
        log.info(
            "%s (program %d) is unhealthy; connections that were cut: %d", entry.identity.label, entry.number, count
        )
