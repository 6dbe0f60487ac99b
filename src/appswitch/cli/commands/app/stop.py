"""`appswitch app down` and `prune`: stop the parts of a copy, or whole copies."""

from collections.abc import Sequence
from contextlib import suppress

from appswitch.app import access, plan, status
from appswitch.app.copy import hosts, planning, pruning, stopping
from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.copy.locate import Locator
from appswitch.app.parts.process_tree import STOP_TIMEOUT
from appswitch.app.store.state import RunStatus
from appswitch.cli.commands.app import arguments
from appswitch.cli.main import print_status, print_stderr
from appswitch.cli.parsing.options import UsageError, Values
from appswitch.control.errors import SwitchError

_MAX_TIMEOUT = 86400.0


def down(values: Values, args: list[str]) -> int:
    timeout, locator = _given_timeout(values), Locator(arguments.parse(values))
    if values.flag("--all"):
        if args:
            raise UsageError("--all stops whole copies: leave out the parts' names")
        return _stop_all(_all_runs(values, locator.copies, "--all"), timeout, "no application is running")
    survivors = []
    for run in locator.runs():
        access.check_caller(run.run_dir)
        run.status = run.current_status(for_stopping=True)
        keys = select_parts(locator, run.status, args) if args else None
        is_live = stopping.has_name(run) and run.is_live()
        if not is_live:
            print_stderr(locator.copies.not_running_message(run.name))
        survivors += stopping.stop(run, keys, timeout)
        if is_live and (message := idle_message(run.status, keys)):
            print_stderr(message)
        if stopping.has_name(run):
            hosts.after_down(locator, run, keys)
    return report_survivors(survivors)


def _given_timeout(values: Values) -> float | None:
    """Return the seconds of --timeout, or None if each part's own timeout applies."""
    return values.seconds("--timeout", STOP_TIMEOUT, _MAX_TIMEOUT) if values.flag("--timeout") else None


def idle_message(saved: RunStatus, keys: Sequence[str] | None) -> str | None:
    """Say what `down` has done if none of the parts had a process. Otherwise return None: each process is reported."""
    rows = [row for row in saved.parts if keys is None or row.key in keys]
    if any(row.pid for row in rows):
        return None
    subject = saved.name if keys is None else ", ".join(keys)
    if states := dict.fromkeys(f"{row.key}: {row.state}" for row in rows if row.state != status.STOPPED):
        return f"stopped {subject}, which had no running process ({', '.join(states)})"
    return f"stopped {subject}" if keys is None else f"nothing to stop: `app up` does not run {subject} on this host"


def prune(values: Values, _: list[str]) -> int:
    """Stop the copies whose folder is gone, and remove what they have left."""
    timeout, copies = _given_timeout(values), UserCopies(values.one("--run-dir"))
    gone = [run for run in _all_runs(values, copies, "prune") if run.is_folder_gone()]
    exit_code = _stop_all(gone, timeout, "no running copy has lost its folder")
    copies.refresh()
    return max(exit_code, pruning.prune(copies, removes_docker=values.flag("--docker")))


def _all_runs(values: Values, copies: UserCopies, subject: str) -> list[Run]:
    """Return the user's live runs. Raises SwitchError if the caller may not control all of them."""
    for option in filter(values.flag, ("--file", "--as")):
        raise UsageError(f"{subject} acts on the copies of all folders: leave {option} out")
    runs = copies.live_runs()
    for run_dir in {copies.run_dirs[0], *(run.run_dir for run in runs)}:
        access.check_caller(run_dir)
    return runs


def _stop_all(runs: Sequence[Run], timeout: float | None, message_if_none: str) -> int:
    """Stop these runs, print their names, and return the exit code."""
    if not runs:
        return print_stderr(message_if_none)
    survivors = []
    for run in runs:
        survivors += (remaining := stopping.stop(run, None, timeout))
        if not remaining:
            hosts.release_singletons(run.run_dir, run.digest, [row.label for row in run.status.parts])
            print_status(f"stopped {run.name} ({run.file.parent})")
    return report_survivors(survivors)


def select_parts(locator: Locator, saved: RunStatus, args: Sequence[str]) -> list[str]:
    """Return the keys of the parts that `args` name, among those that were started and those now in the file."""
    labels = {row.key: row.label for row in saved.parts}
    with suppress(SwitchError):
        labels = {key: part.label for key, part in planning.load(locator.copy_in_use()).parts.items()} | labels
    return plan.select(labels, args)


def report_survivors(pids: Sequence[int]) -> int:
    """Print an error for any processes that could not be stopped, and return the exit code."""
    return print_stderr(stopping.survivors_message(pids), 1) if pids else 0
