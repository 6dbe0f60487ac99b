"""Corrects the status that an application's runner process reports with what the switch knows now.

This is needed because the runner stops polling the switch once a part (an entry of app.toml) is ready, and because it
may have been killed. A *copy* is one running application, identified by its digest. This module does no I/O.
"""

from appswitch.app import servers, status
from appswitch.app.file import start_command
from appswitch.app.parts.readiness import Observation, ObservedProgram
from appswitch.app.status import InstanceStatus
from appswitch.app.store.state import RunStatus
from appswitch.model.apps.app_tags import COMMAND_PART
from appswitch.model.apps.url_names import localhost_url
from appswitch.model.states import DENIED, DRAINING, UNHEALTHY

_ORPHANED_DETAIL = "its runner was killed: use `appswitch app up` or `down`"


def diagnose_instance(row: InstanceStatus, copy_digest: str, observation: Observation | None) -> InstanceStatus:
    """Return the corrected status of an instance whose runner is up. `observation` is None if no switch answers."""
    if row.state not in (status.READY, status.RUNNING):
        return row
    programs = observation.own_programs(copy_digest) if observation else ()
    program = next((each for each in programs if each.pid == row.pid), None)
    if observation is None or program is None:
        reason = "the switch is down" if observation is None else "it has lost its switch"
        return row._replace(state=status.DISCONNECTED, detail=f"{reason}: use `appswitch app up`", urls=[])
    row = row._replace(urls=[program.corrected_url(url) for url in row.urls])
    if program.denial:
        return row._replace(state=DENIED, detail=program.denial, urls=[])
    if program.health == UNHEALTHY:
        return row._replace(state=UNHEALTHY, detail=program.health_reason or "")
    if any(each.state == DRAINING for each in observation.listeners_of(program)):
        return row._replace(state=DRAINING, detail="`appswitch undrain` ends that")
    return row


def diagnose_copy(run: RunStatus, observation: Observation | None, *, has_runner: bool) -> list[InstanceStatus]:
    """Return the status of all of a copy's instances on this host, including those that `run` lacks."""
    programs = {program.pid: program for program in (observation.own_programs(run.digest) if observation else ())}
    rows = []
    for row in run.parts:
        program = programs.pop(row.pid or 0, None) if run.is_of_this_boot else None
        if has_runner:
            row = diagnose_instance(row, run.digest, observation)
        elif program:
            row = row._replace(state=status.ORPHANED, detail=_ORPHANED_DETAIL)
        elif not run.ended and row.state != status.FAILED:
            row = row._replace(state=status.STOPPED, detail="", pid=None, urls=[])
        rows.append(row)
    for program in programs.values():  # those that the status lacks
        if is_part(program) and not (program.managed and has_runner):
            rows = [row for row in rows if (row.label, row.state) != (program.label, status.STOPPED)]
            rows.append(_unrecorded_status(program, run.name))
    return rows


def is_part(program: ObservedProgram) -> bool:
    """Return whether a program is a part, rather than a command of `app run` or a program that only holds a name."""
    return program.label not in (program.name, f"{program.name}/{COMMAND_PART}")


def command_servers(run: RunStatus, observation: Observation) -> list[InstanceStatus]:
    """Return a status for each command of `app run` in a copy that has a server."""
    return [
        InstanceStatus(
            key=f"run:{program.pid}",
            name=f"run:{program.pid}",
            label=program.label or "",
            needs=(),
            state=status.RUNNING,
            detail=f"by app run: {start_command.show(program.command)}",
            pid=program.pid,
            urls=[program.corrected_url(localhost_url(program.name or "", port)) for port in program.opens],
        )
        for program in observation.own_programs(run.digest)
        if program.is_command and servers.fixed_ports(observation.listeners_of(program))
    ]


def _unrecorded_status(program: ObservedProgram, application: str) -> InstanceStatus:
    """Build the status of a part that only the switch knows. In `shop`, the label `b.a.shop/web` has key `a/b/web`."""
    host, _, part = (program.label or "").partition("/")
    subdomains = f".{host}".removesuffix(f".{application}").split(".")[1:]
    key = "/".join([*reversed(subdomains), part])
    state = status.ORPHANED if program.managed else status.RUNNING
    detail = _ORPHANED_DETAIL if program.managed else "by systemd or app exec"
    urls = [program.corrected_url(localhost_url(host, port)) for port in program.opens]
    return InstanceStatus(key, key, f"{host}/{part}", (), state, detail, program.pid, urls=urls)
