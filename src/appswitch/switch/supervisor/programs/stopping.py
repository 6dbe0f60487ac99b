"""The process behind `appswitch stop`: waits until programs have no connections, then terminates their processes.

A host that does not know of the stop yet still sends connections. So a program's *real ports* (host ports for other
hosts) start refusing before it is signalled, and the connections that reached them by then are awaited, too. Progress
is saved in the program's `Mark` in the service table, whose `stop_state` passes through these states:

    DRAINING -> REFUSING        it has no connections, but a real port still accepts
    either   -> TERMINATING     it has no connections and no real port accepts, or `until` has passed
    either   -> SETTLED         likewise, if the caller terminates the program itself

While it is TERMINATING, further processes get SIGTERM as they are due (stop_order.py), until the program has exited.

In a cluster, other hosts first get half a second to learn of the stop. Each SIGTERM is followed by SIGCONT.
"""

import logging
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import cache

from appswitch.linux.isolation import namespace
from appswitch.linux.process import program_processes, signalling
from appswitch.linux.process.program_processes import ProcessInfo
from appswitch.linux.sockets import sock_diag
from appswitch.model.marks import DRAIN, Mark, StopState
from appswitch.model.service import TCP, Service
from appswitch.model.states import STOPPING
from appswitch.switch.queries.connections import connections
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.programs.stop_order import next_targets
from appswitch.table import changes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: The minimum seconds between two polls, and the seconds that gossip gets to spread the stop.
_POLL_INTERVAL = 0.05
_GOSSIP_DELAY = 0.5
#: The fraction of the time that polling may take.
_MAX_CPU_SHARE = 0.1
#: Seconds between two polls once all programs have outlived their grace period, because they may never exit.
_OVERDUE_INTERVAL = 0.5


def pending(table: Table, entry: ProgramEntry) -> Mark | None:
    """Return a program's drain mark if its connections or processes are still awaited."""
    mark = table.marks.of(entry.number).get(DRAIN)
    return mark if mark is not None and mark.stop_state is not StopState.SETTLED else None


def run(view: View, entries: list[ProgramEntry]) -> None:
    """Poll until none of these programs is pending. `undrain` and a program's exit remove its mark."""
    earliest = time.monotonic() + (_GOSSIP_DELAY if view.cluster else 0)
    # A program must be idle in two polls in a row, because a connection that is being accepted is not visible.
    busy_before = {entry.number for entry in entries}
    with closing(Table(view.run_dir.table)) as table:
        while marks := [mark for entry in entries if (mark := pending(table, entry))]:
            cpu_before = time.process_time()
            now = time.monotonic()
            reachable = _reachable(table)
            if all(mark.stop_state is StopState.TERMINATING for mark in marks):
                busy = {entry.number for entry in entries}  # no connections are awaited, so skip the scan
            else:
                busy = _busy(view, table, entries) if now >= earliest else {row.program for row in table.services()}
            scan = cache(program_processes.scan)  # read /proc at most once in each poll
            for entry in entries:
                idle = entry.number not in busy and entry.number not in busy_before
                if not (mark := pending(table, entry)):
                    continue
                is_due = mark.stop_state is StopState.TERMINATING or now >= (mark.until or 0)
                if is_due or (idle and entry.number not in reachable):
                    # Without `mark.signal`, the caller terminates the program itself.
                    new_mark = _signal(entry, mark, scan(), now) if mark.signal else Mark(STOPPING)
                elif idle:  # but a real port still accepts: only make it refuse
                    new_mark = mark
                    busy.add(entry.number)  # wait for two more polls after its worker has acted
                else:
                    continue
                new_mark = new_mark._replace(refusing=True)
                if new_mark != mark and pending(table, entry) == mark:  # unless a command has changed it meanwhile
                    table.marks.put([entry.number], DRAIN, new_mark)
                if entry.number in reachable and (idle or not mark.refusing):
                    changes.wake(table.directory, DRAIN)  # its worker then makes the real ports refuse
            busy_before = busy
            overdue = all(mark.overdue_at is not None and now > mark.overdue_at for mark in marks)
            cpu_used = time.process_time() - cpu_before
            time.sleep(max(_OVERDUE_INTERVAL if overdue else _POLL_INTERVAL, cpu_used / _MAX_CPU_SHARE))


def _with_real_port(table: Table) -> list[Service]:
    """Return the listeners that have a real port. `real` is its (address, port), and `epoch` is set when it opens."""
    return [row for row in table.services(proto=TCP) if row.epoch]


def _reachable(table: Table) -> set[int]:
    """Return the programs that have a real port which is still accepting (RealPorts.set_refusing)."""
    with sock_diag.open_socket() as netlink:
        listening = sock_diag.tcp_ports_listening(netlink)
    accepting = (row for row in _with_real_port(table) if row.real[1] in listening)
    return {row.program for row in accepting if not row.own_only}  # `own_only`: loopback, or without an identity


def _busy(view: View, table: Table, stopping: Iterable[ProgramEntry]) -> set[int]:
    """Return the programs that have a client connection: at a real port, in a queue, or established."""
    with sock_diag.open_socket() as netlink:
        connected = sock_diag.tcp_ports_connected(netlink)
        queued = sock_diag.unix_queues(netlink)
    busy = {row.program for row in _with_real_port(table) if row.real[1] in connected}
    busy |= {row.program for row in table.services() if row.cookie in queued}
    ends = connections(view, awaited={entry.number for entry in stopping})
    return busy | {end["program"] for end in ends if end["side"] == "server"}


def _signal(entry: ProgramEntry, mark: Mark, processes: list[ProcessInfo], now: float) -> Mark:
    """Send SIGTERM to the processes that are due. Return the new mark, which is `mark` if nothing changed."""
    tree = []
    with suppress(OSError):
        tree = program_processes.select(processes, [namespace.of_socket(entry.diags.queries)], set(mark.original))
    tree = [process for process in tree if process.key in mark.original or entry.has_process(process.pid)]
    alive = {process.key for process in tree}
    if (overdue_at := mark.overdue_at) is None:
        overdue_at = now + mark.grace
        reason = "none of its processes could be sent SIGTERM"
        mark = mark._replace(detail=reason, until=None, overdue_at=overdue_at, original=sorted(alive))
    tree, first = program_processes.without_sandbox_parents(tree, entry.pid)
    targets = next_targets(tree, first, set(mark.original), set(mark.signalled), overdue=now >= overdue_at)
    if not targets:
        return mark
    pids, detail = [], mark.detail
    for process in targets:
        try:
            if program_processes.terminate(process, entry.identity.uid):
                pids.append(process.pid)
        except signalling.SignalDenied as denial:
            log.warning("%s (program %d): %s", entry.identity.label, entry.number, denial)
            detail = str(denial)
    if pids and not signalling.is_denial(detail):
        detail = "it got SIGTERM"
    log.info("%s (program %d) is stopped: SIGTERM to %s", entry.identity.label, entry.number, pids or "no process")
    signalled = [*alive.intersection(mark.signalled), *(process.key for process in targets)]
    return mark._replace(detail=detail, signalled=signalled)
