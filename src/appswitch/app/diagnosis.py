"""The runner's status, corrected by what the switch knows now. The runner stops asking once a part is ready. Pure."""

from __future__ import annotations

from appswitch.app import status
from appswitch.app.file.document import COMMAND_PART
from appswitch.app.readiness import Observation, Program
from appswitch.app.state import Record
from appswitch.app.status import Status
from appswitch.model.states import DENIED, DRAINING, UNHEALTHY

_ORPHANED = "its runner was killed: use `appswitch app up` or `down`"


def of_running(row: Status, copy: str, seen: Observation | None) -> Status:
    """For an instance whose runner is up. `copy`: the digest. `seen`: None if no switch answers."""
    if row.state != status.READY:
        return row
    program = seen and next((each for each in seen.own(copy) if each.pid == row.pid), None)
    if seen is None or program is None:
        why = "the switch is down" if seen is None else "it has lost its switch"
        return row._replace(state=status.DISCONNECTED, detail=f"{why}: use `appswitch app up`", urls=[])
    if program.denial:
        return row._replace(state=DENIED, detail=program.denial, urls=[])
    if program.health == UNHEALTHY:
        return row._replace(state=UNHEALTHY, detail=program.health_reason or "")
    if any(each.state == DRAINING for each in seen.of(program)):
        return row._replace(state=DRAINING, detail="`appswitch undrain` ends that")
    return row


def of_copy(record: Record, seen: Observation | None, *, has_runner: bool) -> list[Status]:
    """All instances on this host, including those that the record does not have."""
    programs = {program.pid: program for program in (seen.own(record.digest) if seen else ())}
    rows = []
    for row in record.parts:
        program = programs.pop(row.pid or 0, None) if record.is_of_this_boot else None
        if has_runner:
            row = of_running(row, record.digest, seen)
        elif program:
            row = row._replace(state=status.ORPHANED, detail=_ORPHANED)
        elif not record.ended and row.state != status.FAILED:
            row = row._replace(state=status.STOPPED, detail="", pid=None, urls=[])
        rows.append(row)
    for program in programs.values():
        if is_part(program) and not (program.managed and has_runner):
            rows = [row for row in rows if (row.label, row.state) != (program.label, status.STOPPED)]
            rows.append(_unrecorded(program, record.name))
    return rows


def is_part(program: Program) -> bool:
    """It is neither a marker nor a command of `app run`."""
    return program.label not in (program.name, f"{program.name}/{COMMAND_PART}")


def _unrecorded(program: Program, application: str) -> Status:
    host, _, part = (program.label or "").partition("/")
    key = "/".join([*reversed(f".{host}".removesuffix(f".{application}").split(".")[1:]), part])
    state, detail = (status.ORPHANED, _ORPHANED) if program.managed else (status.RUNNING, "by systemd or app exec")
    return Status(key, key, f"{host}/{part}", (), state, detail, program.pid)
