"""Adds, lists and clears injected faults."""

import logging
import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager

from appswitch.control.errors import SwitchError
from appswitch.control.requests import AddFault, ClearFaults, ListFaults
from appswitch.model import faults
from appswitch.model.faults import InjectedFault
from appswitch.switch.api import documents
from appswitch.switch.faults import cut, gaps
from appswitch.switch.queries.view import Row, View
from appswitch.table import changes, compiled
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")

#: Seconds to wait for the relay.
_RELAY_TIMEOUT = 5.0


def answer(view: View, request: AddFault | ClearFaults | ListFaults) -> object:
    if isinstance(request, ListFaults):
        with closing(Table(view.run_dir.table, readonly=True)) as table:
            return rows(table, ended=request.ended)
    with _table_for_change(view) as table:
        return _add(view, table, request) if isinstance(request, AddFault) else _clear(view, table, request)


def rows(table: Table, *, ended: bool = False) -> list[documents.FaultDocument]:
    """Return the faults in force, or with `ended` all that are kept."""
    now = time.monotonic()
    return [_row(fault, now) for fault in table.faults.all() if ended or fault.is_in_force(now)]


@contextmanager
def _table_for_change(view: View) -> Iterator[Table]:
    if view.caller_uid not in (0, os.geteuid()):
        raise SwitchError(f"only root and the switch's user ({os.geteuid()}) may add or clear faults")
    with closing(Table(view.run_dir.table)) as table:
        try:
            yield table
        except OSError as error:
            raise SwitchError(f"cannot write the fault ({error.strerror}): free space in {view.run_dir}") from None


def _add(view: View, table: Table, request: AddFault) -> Row:
    """Add a fault, and return its row with `warnings` once it is enforced."""
    fault = table.faults.add(_parse(request))
    log.info("user %d has added %s, from %s to %s", view.caller_uid, fault.reason, fault.client or "all", fault.to)
    warnings = gaps.warnings(view, table, fault)
    compiled.wait(table.directory, table.version())  # for the BPF maps of `--generator kernel`
    if fault.cut or fault.effect in faults.UDP_EFFECTS:
        changes.wake(table.directory, changes.FAULTS)
        if not changes.wait_until_handled(table.directory, changes.FAULTS, _RELAY_TIMEOUT):
            warnings.append("open UDP conversations are not affected yet, because the relay does not answer")
    if fault.cut:
        warnings += cut.cut(view, table, fault)
    if fault.effect is None:
        table.faults.end([fault.id], is_cleared=False)
    current = next(each for each in table.faults.all() if each.id == fault.id)
    return {**_row(current, time.monotonic()), "warnings": warnings}


def _parse(request: AddFault) -> InjectedFault:
    """Return the requested fault, without an ID. Raises Refusal if it is invalid."""
    seconds = faults.DEFAULT_SECONDS if request.seconds is None else request.seconds
    if not 0 < seconds <= faults.MAX_SECONDS:
        raise SwitchError("--for takes a time above zero and up to 24h")
    fault = InjectedFault(
        id=0,
        client=faults.parse_client(request.client),
        to=faults.parse_target(request.to),
        effect=request.effect,
        expires_at=time.monotonic() + (seconds if request.effect else faults.DEFAULT_SECONDS),
        delay=float(request.delay),
        cut=request.cut,
        first=request.first,
        rate=float(request.rate),
    )
    faults.check(fault)
    return fault


def _clear(view: View, table: Table, request: ClearFaults) -> list[documents.FaultDocument]:
    ended = table.faults.end(request.ids)
    compiled.wait(table.directory, table.version())
    for fault in ended:
        log.info("user %d has cleared %s, after %d hits", view.caller_uid, fault.reason, fault.hits)
    return [_row(fault, time.monotonic()) for fault in ended]


def _row(fault: InjectedFault, now: float) -> documents.FaultDocument:
    return {
        "id": fault.id,
        "from": fault.client,
        "to": str(fault.to),
        "effect": fault.effect,
        "delay": fault.delay,
        "cut": fault.cut,
        "first": fault.first,
        "rate": fault.rate,
        "hits": fault.hits,
        "expires_in": round(max(0.0, fault.expires_at - now), 3),
        "state": fault.state(now),
    }
