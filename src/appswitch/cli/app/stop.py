"""`appswitch app down`: stops the parts of an application, which are the entries of its file.

Normally the application's runner, the process that supervises them, does that. If it has died, this module stops the
leftover processes itself. A copy is one running application, and `keys` selects some of its parts, or all if None.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from contextlib import closing, suppress

from appswitch.cli.app import copy as app_copy
from appswitch.cli.app.output import Printer
from appswitch.cli.main import print_stderr, warn
from appswitch.cli.options import Values
from appswitch.control.errors import SwitchError
from appswitch.features.apps import access, diagnosis, leftovers, plan, readiness, status
from appswitch.features.apps.logs import LogLine
from appswitch.features.apps.process_tree import STOP_TIMEOUT
from appswitch.features.apps.session import Session, connect_or_lock
from appswitch.features.apps.state import CopyRecord, StateDir

_MAX_TIMEOUT = 86400.0


def down(values: Values, args: list[str]) -> int:
    timeout = values.seconds("--timeout", STOP_TIMEOUT, _MAX_TIMEOUT)
    copy, record = app_copy.find(values)
    access.check_caller(copy.run_dir)
    record = app_copy.current_record(copy, record)
    keys = select_parts(values, record, args) if args else None
    is_ours = (stored := copy.read()) is None or stored.digest == record.digest
    if not (is_ours and app_copy.is_live(copy, record)):
        print_stderr(app_copy.not_running_message(values, record))
    if is_ours:
        if (survivors := _ask_runner(copy, record, keys, timeout)) is None:
            survivors = stop_without_runner(copy, keys, timeout, record)
    else:  # another folder's application has taken over the name
        survivors = stop_leftovers(copy, record, keys, timeout)
    with suppress(SwitchError):
        for program in readiness.observe(copy.run_dir, record.digest).own_programs(record.digest):
            if not program.managed and keys is None and diagnosis.is_part(program):
                warn(f"{program.label} keeps running (pid {program.pid}): systemd or `appswitch app exec` started it")
    return report_survivors(survivors)


def select_parts(values: Values, record: CopyRecord, args: Sequence[str]) -> list[str]:
    """Return the keys of the parts that `args` name, among those that were started and those now in the file."""
    labels = {row.key: row.label for row in record.parts}
    with suppress(SwitchError):
        labels = {key: part.label for key, part in app_copy.load_running(values).parts.items()} | labels
    return plan.select(labels, args)


def _ask_runner(copy: StateDir, record: CopyRecord, keys: list[str] | None, timeout: float) -> list[int] | None:
    """Ask the runner to stop the parts. Return the PIDs that survived, or None if the runner is absent or dies."""
    if (sock := copy.connect()) is None:
        return None
    printer = Printer((row.name for row in record.parts), 2)
    with closing(Session(copy, sock, lambda _, lines: printer.lines(lines))) as session:
        session.send("down", keys=keys, timeout=timeout)
        session.wait(lambda: not session.is_ending and all(row.state != status.STOPPING for row in session.rows))
    return None if session.is_closed and not session.has_ended else session.survivors


def stop_without_runner(
    copy: StateDir, keys: Collection[str] | None, timeout: float, fallback: CopyRecord | None = None
) -> list[int]:
    """Stop the parts under the runner's lock, and update the saved record. Return the PIDs that survived."""
    lock = connect_or_lock(copy)
    if not isinstance(lock, int):  # a new runner is up, and has cleaned up already
        lock.close()
        return []
    with open(lock, "rb"):
        if (record := copy.read() or fallback) is None:
            return []
        survivors = stop_leftovers(copy, record, keys, timeout)
        if record.parts and not record.ended and not survivors:
            rows = [
                row._replace(state=status.STOPPED, detail="", pid=None, process=None, urls=[])
                if (keys is None or row.key in keys) and not row.has_failed
                else row
                for row in record.parts
            ]
            with suppress(OSError):
                copy.write(record._replace(parts=rows, ended=keys is None))
    return survivors


def stop_leftovers(copy: StateDir, record: CopyRecord, keys: Collection[str] | None, timeout: float) -> list[int]:
    """Stop the processes that a runner has left behind, printing each part. Return the PIDs that survived."""
    printer = Printer((row.name for row in record.parts), 2)

    def on_stopped(name: str) -> None:
        printer.lines([LogLine(time.time(), name, "stopped", is_note=True)])

    return leftovers.stop(copy.run_dir, record, keys, timeout, on_stopped)


def report_survivors(pids: Sequence[int]) -> int:
    """Print an error for any processes that could not be stopped, and return the exit code."""
    if not pids:
        return 0
    return print_stderr(f"cannot end the processes {', '.join(map(str, pids))}: they are stuck, or another user's", 1)
