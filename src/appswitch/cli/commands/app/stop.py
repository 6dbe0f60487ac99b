"""`appswitch app down` and `prune`: stop the parts of an application, which are the entries of its file.

Normally the application's runner, the process that supervises them, does that. If it has died, this module stops the
leftover processes itself. A copy is one running application, and `keys` selects some of its parts, or all if None.
"""

import os
import time
from collections.abc import Collection, Sequence
from contextlib import closing, suppress

from appswitch.app import access, plan, status
from appswitch.app.copy import discovery
from appswitch.app.copy.discovery import Copy
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.parts import diagnosis, leftovers, readiness
from appswitch.app.parts.process_tree import STOP_TIMEOUT
from appswitch.app.session import Session, connect_or_lock
from appswitch.app.store import state
from appswitch.app.store.state import CopyRecord, StateDir
from appswitch.cli.commands.app import browse, docker, hosts, switches
from appswitch.cli.commands.app import copy as app_copy
from appswitch.cli.main import print_status, print_stderr, warn
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control import client
from appswitch.control.errors import SwitchError
from appswitch.control.requests import GiveUpNames

_MAX_TIMEOUT = 86400.0


def down(values: Values, args: list[str]) -> int:
    timeout = _given_timeout(values)
    if values.flag("--all"):
        if args:
            raise UsageError("--all stops whole copies: leave out the parts' names")
        return _stop_all(_all_copies(values, "--all"), timeout, "no application is running")
    survivors = []
    for copy, record in app_copy.find_all(values):
        access.check_caller(copy.run_dir)
        record = app_copy.current_record(copy, record, for_stopping=True)
        keys = select_parts(values, record, args) if args else None
        is_live = _has_name(copy, record) and app_copy.is_live(copy, record)
        if not is_live:
            print_stderr(app_copy.not_running_message(values, record))
        survivors += stop_copy(copy, record, keys, timeout)
        if is_live and (message := idle_message(record, keys)):
            print_stderr(message)
        if _has_name(copy, record):
            hosts.after_down(values, copy, record, keys)
    return report_survivors(survivors)


def _given_timeout(values: Values) -> float | None:
    """Return the seconds of --timeout, or None if each part's own timeout applies."""
    return values.seconds("--timeout", STOP_TIMEOUT, _MAX_TIMEOUT) if values.flag("--timeout") else None


def idle_message(record: CopyRecord, keys: Sequence[str] | None) -> str | None:
    """Say what `down` has done if none of the parts had a process. Otherwise return None: each process is reported."""
    rows = [row for row in record.parts if keys is None or row.key in keys]
    if any(row.pid for row in rows):
        return None
    subject = record.name if keys is None else ", ".join(keys)
    if states := dict.fromkeys(f"{row.key}: {row.state}" for row in rows if row.state != status.STOPPED):
        return f"stopped {subject}, which had no running process ({', '.join(states)})"
    return f"stopped {subject}" if keys is None else f"nothing to stop: `app up` does not run {subject} on this host"


def prune(values: Values, _: list[str]) -> int:
    """Stop the copies whose folder is gone, and remove their browser profiles, and the logs of those without a file."""
    timeout = _given_timeout(values)
    copies = _all_copies(values, "prune")
    gone = [(copy, each) for copy, each in copies if discovery.is_folder_gone(each, discovery.origin_of(copy, each))]
    exit_code = _stop_all(gone, timeout, "no running copy has lost its folder")
    for run_dir, home in {(copy.run_dir, copy.home) for copy, _ in app_copy.known_copies(values)}:
        state.prune(run_dir, home)
    return max(exit_code, browse.prune(values), docker.prune(values))


def _all_copies(values: Values, subject: str) -> list[Copy]:
    """Return the user's running copies. Raises SwitchError if the caller may not control all of them."""
    for option in filter(values.flag, ("--file", "--as")):
        raise UsageError(f"{subject} acts on the copies of all folders: leave {option} out")
    copies = app_copy.live_copies(values)
    for run_dir in {switches.run_dirs(values)[0], *(copy.run_dir for copy, _ in copies)}:
        access.check_caller(run_dir)
    return copies


def _stop_all(copies: Sequence[Copy], timeout: float | None, message_if_none: str) -> int:
    """Stop these copies, print their names, and return the exit code."""
    if not copies:
        return print_stderr(message_if_none)
    survivors = []
    for copy, record in copies:
        survivors += (remaining := stop_copy(copy, record, None, timeout))
        if not remaining:
            hosts.release_singletons(copy.run_dir, record.digest, [row.label for row in record.parts])
            print_status(f"stopped {record.name} ({os.path.dirname(record.file)})")
    return report_survivors(survivors)


def stop_copy(copy: StateDir, record: CopyRecord, keys: list[str] | None, timeout: float | None) -> list[int]:
    """Stop the parts of a copy, with or without its runner. Return the PIDs that survived."""
    if not _has_name(copy, record):
        survivors = stop_leftovers(copy, record, keys, timeout)
    elif (answer := _ask_runner(copy, record, keys, timeout)) is not None:
        survivors = answer
    else:
        survivors = stop_without_runner(copy, keys, timeout, record)
    with suppress(SwitchError):  # the switch is down
        client.request(copy.run_dir, GiveUpNames(file=record.digest))
    with suppress(SwitchError):
        for program in readiness.observe(copy.run_dir, record.digest).own_programs(record.digest):
            if not program.managed and keys is None and diagnosis.is_part(program):
                warn(f"{program.label} keeps running (pid {program.pid}): systemd or `appswitch app exec` started it")
    return survivors


def _has_name(copy: StateDir, record: CopyRecord) -> bool:
    """Return False if another folder's application has taken over the copy's name, and so its directory."""
    return (stored := copy.read()) is None or stored.digest == record.digest


def select_parts(values: Values, record: CopyRecord, args: Sequence[str]) -> list[str]:
    """Return the keys of the parts that `args` name, among those that were started and those now in the file."""
    labels = {row.key: row.label for row in record.parts}
    with suppress(SwitchError):
        labels = {key: part.label for key, part in app_copy.load_running(values).parts.items()} | labels
    return plan.select(labels, args)


def _ask_runner(copy: StateDir, record: CopyRecord, keys: list[str] | None, timeout: float | None) -> list[int] | None:
    """Ask the runner to stop the parts. Return the PIDs that survived, or None if the runner is absent or dies."""
    if (sock := copy.connect()) is None:
        return None
    printer = Printer((row.name for row in record.parts), 2)
    with closing(Session(copy, sock, lambda _, lines: printer.lines(lines), for_stopping=True)) as session:
        session.send_down(keys, timeout)
        session.wait(lambda: has_stopped(session, keys))
    return None if session.is_closed and not session.has_ended else session.survivors


def has_stopped(session: Session, keys: Collection[str] | None) -> bool:
    """Return whether these parts have stopped, while the runner continues with others."""
    stopping = [*session.deploy.stopping, *(row.key for row in session.rows if row.state == status.STOPPING)]
    return not session.is_ending and not any(keys is None or key in keys for key in stopping)


def stop_without_runner(
    copy: StateDir, keys: Collection[str] | None, timeout: float | None, last_known: CopyRecord | None = None
) -> list[int]:
    """Stop the parts under the runner's lock, and update the saved record. Return the PIDs that survived."""
    lock = connect_or_lock(copy)
    if not isinstance(lock, int):  # a new runner is up, and has cleaned up already
        lock.close()
        return []
    with open(lock, "rb"):
        if (record := copy.read() or last_known) is None:
            return []
        survivors = stop_leftovers(copy, record, keys, timeout)
        if keys is None:
            docker.stop_leftovers(copy, timeout)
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


def stop_leftovers(
    copy: StateDir, record: CopyRecord, keys: Collection[str] | None, timeout: float | None
) -> list[int]:
    """Stop the processes that a runner has left behind, printing each part. Return the PIDs that survived."""
    printer = Printer((row.name for row in record.parts), 2)

    def on_stopped(name: str, outcome: str) -> None:
        printer.lines([LogLine(time.time(), name, outcome, is_note=True)])

    return leftovers.stop(copy.run_dir, record, keys, timeout, on_stopped)


def report_survivors(pids: Sequence[int]) -> int:
    """Print an error for any processes that could not be stopped, and return the exit code."""
    return print_stderr(survivors_message(pids), 1) if pids else 0


def survivors_message(pids: Sequence[int]) -> str:
    return f"cannot end the processes {', '.join(map(str, pids))}: they are stuck, or the signal was denied"
