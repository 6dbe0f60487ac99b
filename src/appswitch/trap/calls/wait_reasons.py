"""Explains why a service of `--wait-for` is not up, in the words of `appswitch wait`.

The program can read the explanation, so it names only instances that the policy and its sandbox let it reach.
"""

import time
from collections.abc import Callable
from functools import lru_cache
from typing import Any

from appswitch.linux.events.timers import Timer
from appswitch.model.address import unpack
from appswitch.model.service import PROTOCOLS, TCP, Service
from appswitch.model.serving.awaited_service import AwaitedService
from appswitch.model.states import UP
from appswitch.table import names
from appswitch.table.store import Table
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker
from appswitch.util.text.similar import similar_names

#: Seconds of waiting after which the user is told why.
_NOTICE_DELAY = 5.0
#: The number of services that are explained for one program.
_MAX_NOTICES = 16
#: Seconds for which a search for similar names is reused. Many connects may time out together.
_SEARCH_INTERVAL = 2.0


def explain_later(worker: Worker, program: TrappedProgram, name: str, port: int, is_up: Callable[[], bool]) -> None:
    """Tell the user once why the service is missing, unless it comes up soon.

    The delay outlasts the connect, because a client may keep giving up and trying again.
    """
    service = f"{name}:{port}"
    if service in program.explained_waits or len(program.explained_waits) >= _MAX_NOTICES:
        return
    program.explained_waits.add(service)
    delay = min(_NOTICE_DELAY, program.options.wait_timeout)
    is_pending = True

    def check() -> bool:
        nonlocal is_pending
        if is_pending and (worker.table.program(program.number) is None or is_up()):
            is_pending = False
            timer.cancel()
            program.explained_waits.discard(service)
        return is_pending

    def explain() -> None:
        nonlocal is_pending
        is_missing = check()
        is_pending = False
        worker.table_waiters.recheck()
        if is_missing:
            text = f"{service} is not up after {delay:g}s: {reason(worker.table, program, name, port)}"
            worker.notices.send(program, text)

    timer = Timer(worker.events, explain)
    timer.start(delay)
    worker.table_waiters.add(check)


def reason(table: Table, program: TrappedProgram, name: str, port: int) -> str:
    """Return why the program finds no listener at this name and port, and what to do."""
    name = program.options.linked(name)
    service = AwaitedService(name, name, port)
    if (listeners := _listeners(table, program, name)) is None:
        similar = [
            _document(table, other, row)
            for other in _similar(table, name, time.monotonic() // _SEARCH_INTERVAL)
            for row in _listeners(table, program, other) or ()
            if _may_reach(table, program, row)
        ]
        return service.reason(similar, ())
    instances = [_document(table, name, row) for row in listeners if _may_reach(table, program, row)]
    if (listeners and not instances) or service.is_up(instances):
        return f"nothing that this program can reach listens there; see `appswitch inspect {name}`"
    return service.reason(instances, [{"name": name, "vip": None, "part": None}])


def _listeners(table: Table, program: TrappedProgram, name: str) -> list[Service] | None:
    """Return the TCP instances of a name, or None if the name does not resolve for the program."""
    vip = names.vip_for(table, name, program.identity, program.container)
    return None if vip is None else [row for row in table.under(vip) if row.proto == TCP]


def _may_reach(table: Table, program: TrappedProgram, row: Service) -> bool:
    access = table.policy.access()
    server = access.party(row)
    sandbox = program.caller.limits_at(row.port)
    if sandbox is not None and not sandbox.is_audited and not sandbox.may_reach(server, row.port):
        return False
    return access.verdict(access.party(program.identity), server, row.port, TCP).allowed


def _document(table: Table, name: str, row: Service) -> dict[str, Any]:
    """Return an instance as `services` lists it, but not as a part, whose loopback listener would count as up."""
    return {
        "name": name,
        "part": None,
        "vip": unpack(row.vip),
        "port": row.port,
        "protocol": PROTOCOLS[row.proto],
        "bound": unpack(row.bound),
        "state": row.state,
        "state_reason": None if row.state == UP else table.marks.reason(row),
    }


@lru_cache(maxsize=256)
def _similar(table: Table, name: str, interval: float) -> list[str]:
    """Return the names that resemble this one. `interval` only makes the cached result expire."""
    return similar_names(name, {claim.name for claim in table.all_claims() if claim.name}, limit=8)
