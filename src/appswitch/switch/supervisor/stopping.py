"""The process that waits for the connections of programs that are stopped, and then sends SIGTERM."""

from __future__ import annotations

import logging
import time
from contextlib import closing, suppress

from appswitch.linux import namespace, program_processes, sock_diag
from appswitch.model.states import DRAIN, STOPPING, Mark
from appswitch.switch.queries.connections import connections
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Entry
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds between two looks, at least; and that other hosts have to hear of it first.
_PAUSE, _NEWS = 0.05, 0.5
#: Looking may take this part of the time.
_SHARE = 0.1


def pending(table: Table, entry: Entry) -> Mark | None:
    """Its mark, if it is stopped and still waited for."""
    mark = table.marks.of(entry.number).get(DRAIN)
    return mark if mark is not None and mark.until is not None else None


def attend(view: View, entries: list[Entry]) -> None:
    """Until none of these is pending: `undrain` and a program's end take the mark away."""
    earliest = time.monotonic() + (_NEWS if view.cluster else 0)
    # Idle at two looks in a row: between its queue and its program a connection is in neither.
    busy_before = {entry.number for entry in entries}
    with closing(Table(view.run_dir.table)) as table:
        while any(pending(table, entry) for entry in entries):
            began = time.process_time()
            now = time.monotonic()
            busy = _busy(view, table) if now >= earliest else {row.program for row in table.services()}
            for entry in entries:
                idle = entry.number not in busy and entry.number not in busy_before
                if (mark := pending(table, entry)) and (idle or now >= (mark.until or 0)):
                    table.marks.put([entry.number], DRAIN, Mark(STOPPING, _signal(entry) if mark.signal else ""))
            busy_before = busy
            time.sleep(max(_PAUSE, (time.process_time() - began) / _SHARE))


def _busy(view: View, table: Table) -> set[int]:
    """The programs that have a client's connection, open or in a queue."""
    with sock_diag.open_socket() as netlink:
        queued = sock_diag.unix_queues(netlink)
    waited_for = {row.program for row in table.services() if row.cookie in queued}
    return waited_for | {end["program"] for end in connections(view) if end["side"] == "server"}


def _signal(entry: Entry) -> str:
    """What has become of it."""
    outcome = "no process of it could be given SIGTERM"
    with suppress(OSError):
        if program_processes.terminate(namespace.of_socket(entry.fds["diags"][1]), entry.pid, entry.identity.uid):
            outcome = "it got SIGTERM"
    log.info("%s (program %d) is stopped: %s", entry.identity.label, entry.number, outcome)
    return outcome
