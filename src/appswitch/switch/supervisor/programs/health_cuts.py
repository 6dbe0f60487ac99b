"""Implements `--health-cut`: closes an unhealthy program's incoming TCP connections when its worker asks for that.

It finds and closes sockets as `policy apply --cut` does. Those that the program has not accepted yet are closed by
`health_cut_queues.py`.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from functools import partial

from appswitch.model.marks import CHECK, Mark
from appswitch.model.service import TCP, Service
from appswitch.model.serving.health_cut import has_alternative
from appswitch.model.states import UNHEALTHY, UP
from appswitch.switch.policy import cut_sockets
from appswitch.switch.policy.cut_sockets import Address
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.listeners import listener_sockets
from appswitch.switch.supervisor.listeners.listener_sockets import KernelListenerHooks
from appswitch.switch.supervisor.programs.health_cut_queues import QueueCut
from appswitch.switch.supervisor.workers.worker_fds import WorkerFds
from appswitch.table.connections.ends import SocketRecord
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")


class HealthCuts:
    """Runs each cut in a forked process. The worker repeats its request, so one that cannot run now is dropped."""

    def __init__(
        self,
        context: SupervisorContext,
        view: Callable[[], View],
        worker_fds: WorkerFds,
        kernel_listeners: KernelListenerHooks,
    ) -> None:
        self._context = context
        self._view = view
        self._worker_fds = worker_fds
        self._kernel_listeners = kernel_listeners
        self._running: set[int] = set()

    def start(self, number: int, ports: Collection[int]) -> None:
        entry = self._context.registry.entries.get(number)
        if entry is None or number in self._running:
            return
        try:
            stand_ins = self._stand_ins(entry)
            work = partial(_cut, self._view(), entry, set(ports), self._kernel_listeners, stand_ins)
            keep = [entry.diags.queries, *entry.fds.get("hooks", ()), *stand_ins.values()]
            self._context.forks.spawn("appswitch-cut", work, keep, on_exit=lambda _: self._running.remove(number))
        except OSError as error:
            log.error("%s is unhealthy, but its connections stay open for now: %s", entry.identity.label, error)
        else:
            self._running.add(number)

    def _stand_ins(self, entry: ProgramEntry) -> dict[int, int]:
        """Return the Unix listeners that the worker has for a program of the kernel generator, by cookie."""
        with closing(Table(self._context.run_dir.table)) as table:
            cookies = [row.cookie for row in table.services(entry.number, TCP)]
        return {
            cookie: fds[0]
            for cookie in cookies
            for fds in self._worker_fds.items(entry.worker, self._kernel_listeners.stored_keys(cookie)).values()
        }


def _cut(
    view: View,
    entry: ProgramEntry,
    ports: set[int],
    kernel_listeners: KernelListenerHooks,
    stand_ins: Mapping[int, int],
) -> None:
    """Close the connections to these ports, except those that the program has made to itself."""
    ends = _ends(view, entry)
    outgoing = _outgoing(ends)
    incoming = (end for end in ends if end.server and end.local[1] in ports and (end.peer, end.local) not in outgoing)
    count = cut_sockets.abort_all([entry], {end.cookie for end in incoming})

    queues = QueueCut(view.run_dir.state, entry.number, entry.worker, lambda: _outgoing(_ends(view, entry)))
    queues.close_waiting({each.worker for each in view.entries}, ports)
    with closing(Table(view.run_dir.table)) as table:
        rows = partial(_listeners_to_cut, table, entry.number, ports)
        inodes = listener_sockets.inodes(rows(), kernel_listeners, entry.fds.get("hooks", ()))
        found = listener_sockets.holders(inodes.values(), [entry])
        holders = {cookie: found[inode][0] for cookie, inode in inodes.items() if found[inode]}
        queues.close_queued(rows, holders, stand_ins)
    if count := count + queues.count:
        log.info(
            "%s (program %d) is unhealthy; connections that were cut: %d", entry.identity.label, entry.number, count
        )


def _listeners_to_cut(table: Table, number: int, ports: Collection[int]) -> list[Service]:
    """Return a program's listeners at these ports, as long as it is unhealthy and they have an alternative."""
    if table.marks.of(number).get(CHECK, Mark(UP)).state != UNHEALTHY:
        return []
    rows = (row for row in table.services(number, TCP) if row.port in ports)
    return [row for row in rows if has_alternative(row, table.lookup(row.vip, row.port)[0])]


def _ends(view: View, entry: ProgramEntry) -> list[SocketRecord]:
    stored = cut_sockets.recorded_ends(view)
    stored += [connection.end for connection in view.sockets.connections(view.run_dir.table)]
    return [end for end in stored if end.program == entry.number]


def _outgoing(ends: list[SocketRecord]) -> set[tuple[Address, Address]]:
    """Return the client's and the server's address of the connections that a program has made."""
    return {(end.local, end.peer) for end in ends if not end.server}
