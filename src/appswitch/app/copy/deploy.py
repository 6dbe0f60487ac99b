"""A command's side of a deploy: waits for its turn and for the instances, and reports what has gone wrong.

The runner, the process that supervises an application's parts, replaces the instances and logs each step.
"""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from appswitch.app import status
from appswitch.app.file.document import ONCE, format_names
from appswitch.app.output import Printer
from appswitch.app.plan import Plan
from appswitch.app.session import Session
from appswitch.app.status import DeployStatus, InstanceStatus, RunnerBusy
from appswitch.control.errors import SwitchError
from appswitch.util.text.diagnostics import print_stderr

READY_TIMEOUT, MAX_TIMEOUT = 300.0, 86400.0
_RETRY_INTERVAL = 0.25


class DeployOptions(NamedTuple):
    """How a command wants instances to be replaced and awaited."""

    timeout: float = READY_TIMEOUT
    is_timeout_total: bool = False  # otherwise it applies to each instance
    all_at_once: bool = False
    numbers: Mapping[str, Sequence[int]] = {}  # for the parts of which only some instances were named

    def request_fields(self) -> dict[str, object]:
        return {"numbers": self.numbers, "all_at_once": self.all_at_once}

    def own_rows(self, rows: Sequence[InstanceStatus], keys: Collection[str]) -> list[InstanceStatus]:
        """Return the instances of the parts in `keys` that the command has asked for."""
        return [row for row in rows if row.key in keys and row.number in self.numbers.get(row.key, [row.number])]


def send_in_turn(
    session: Session, send: Callable[[], object], timeout: float, on_wait: Callable[[], None] = lambda: None
) -> None:
    """Call `send` until the runner accepts its request. Raises SwitchError if it is still busy after `timeout`."""
    deadline = time.monotonic() + timeout
    reported = ""
    while True:
        try:
            send()
            session.wait(lambda: True)  # for the reply
        except RunnerBusy as busy:
            if time.monotonic() >= deadline:
                raise SwitchError(f"nothing was changed, because {busy}") from None
            if str(busy) != reported:
                reported = str(busy)
                print_stderr(f"waiting, because {busy}")
                on_wait()
            session.wait(timeout=_RETRY_INTERVAL)
        else:
            return


def check_no_step_runs(plan: Plan, rows: Sequence[InstanceStatus]) -> None:
    """Raise SwitchError if one of these instances, which are about to be stopped, is a step that has not finished."""
    for row in rows:
        if row.state == status.STARTING and row.key in plan.parts and plan.parts[row.key].kind == ONCE:
            raise SwitchError(f"nothing was changed, because {status.running_step_message(row.key)}")


def keys_to_await(session: Session) -> list[str]:
    """Return the parts that `app run` waits for. A halted deploy may have left one that serves, but never settles."""
    serving = {row.key for row in session.rows if row.state == status.READY} if session.deploy.halt_reason else set()
    return [row.key for row in session.rows if row.state != status.STOPPED and row.key not in serving]


def wait(session: Session, keys: Collection[str], options: DeployOptions, is_interrupted: Callable[[], bool]) -> None:
    """Wait until the parts are ready or have failed. At a timeout or an interruption, halt the deploy."""
    remaining = options.timeout
    while not session.is_closed and not _is_settled(session, keys, options):
        if is_interrupted():
            _halt(session, "the command was interrupted")
            return
        replaced, started_at = session.deploy.replaced, time.monotonic()
        is_timed = _awaits_readiness(session, keys)
        if not session.wait_for_status(remaining if is_timed else None):
            _halt(session, "the time for readiness has run out")
            return
        if session.deploy.replaced != replaced and not options.is_timeout_total:
            remaining = options.timeout
        elif is_timed:
            remaining -= time.monotonic() - started_at


def _is_settled(session: Session, keys: Collection[str], options: DeployOptions) -> bool:
    deploy = session.deploy
    if session.is_removing or any(key in keys for key in (*deploy.keys, *deploy.stopping)):
        return False
    return all(row.name == deploy.failed for row in status.unsettled(options.own_rows(session.rows, keys), keys))


def _awaits_readiness(session: Session, keys: Collection[str]) -> bool:
    """Return whether the timeout runs. It does not during drains and stops, which have time limits of their own."""
    deploy = session.deploy
    is_stopping = bool(deploy.stopping) and (session.is_removing or any(key in keys for key in deploy.stopping))
    is_starting = any(row.key in keys and row.state == status.STARTING and not row.is_outdated for row in session.rows)
    return is_starting or not (is_stopping or deploy.is_on_trial)


def _halt(session: Session, reason: str) -> None:
    if session.deploy.keys:
        session.send("halt", reason=reason)
        session.wait(lambda: True)


def print_problems(errors: Printer, rows: Sequence[InstanceStatus], deploy: DeployStatus, timeout: float) -> bool:
    """Print those of the instances that have failed, are late or stay outdated. Return whether there are any."""
    errors.print_failures(rows)
    late = status.unsettled(rows, [row.key for row in rows])
    for row in (each for each in rows if not each.has_failed):
        if row.name == deploy.failed and row.state != status.BLOCKED:
            errors.print_last_lines(row, deploy.halt_reason + (f" ({row.detail})" if row.detail else ""))
        elif row in late:
            detail = f"waiting {row.detail}" if row.state == status.WAITING else row.detail or row.state
            message = f"{row.name} is not ready after {timeout:g}s: {detail}"
            if deploy.halt_reason and row.last_lines:
                errors.print_last_lines(row, message)
            else:
                print_stderr(message)
                errors.print_hints(row)
        elif not row.is_ok:
            print_stderr(f"{row.name} is {row.state}" + (f": {row.detail}" if row.detail else ""))
    has_outdated = print_outdated(rows, deploy)
    return has_outdated or any(not row.is_ok or row.name == deploy.failed for row in rows)


def print_outdated(rows: Sequence[InstanceStatus], deploy: DeployStatus) -> bool:
    """Say which of the instances a halted or unfinished deploy has not replaced, and return whether there are any."""
    names = [row.name for row in rows if row.is_outdated and (deploy.halt_reason or row.key in deploy.keys)]
    if names:
        cause = "has halted" if deploy.halt_reason else "has not finished"
        outcome = f"{format_names(names)} {'are' if names[1:] else 'is'} outdated"
        print_stderr(f"the deploy {cause}, so {outcome}: the same command continues it")
    return bool(names)
