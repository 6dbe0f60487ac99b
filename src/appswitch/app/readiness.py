"""What the switch knows of an application, and what follows from it: who is ready, and whose a name is."""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import NamedTuple

from appswitch.app.file.document import AUTO, EXTERNAL, LISTEN, ONCE, RUN, START
from appswitch.app.plan import Part, Plan
from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetApp
from appswitch.model.states import HEALTHY, UP

#: From here up, a port may be one that the kernel chose.
FIRST_EPHEMERAL_PORT = 32768


class Program(NamedTuple):
    """A program of this host. `pid`: the one that `run` had. `file`: its tag `app.file`.

    `denial`: which of its claims the policy reserves for others.
    """

    number: int
    pid: int
    namespace: int
    uid: int
    name: str | None
    label: str | None
    file: str | None
    managed: bool
    health: str | None
    health_reason: str | None
    denial: str | None = None


class Listener(NamedTuple):
    """`host`: "" for this one."""

    name: str | None
    label: str | None
    host: str
    program: int
    port: int
    protocol: str
    state: str
    loopback: bool


class Observation(NamedTuple):
    """`hosts`: by name, the hosts that run it; "" is this one. `stopped`: programs that `appswitch stop` has ended."""

    cluster: bool = False
    programs: tuple[Program, ...] = ()
    listeners: tuple[Listener, ...] = ()
    hosts: dict[str, list[str]] = {}
    stopped: tuple[int, ...] = ()

    def of(self, program: Program) -> list[Listener]:
        return [each for each in self.listeners if not each.host and each.program == program.number]

    def own(self, copy: str) -> list[Program]:
        """This user's programs of the copy with this digest."""
        return [each for each in self.programs if each.file == copy and each.uid == os.geteuid()]


def observe(run_dir: RunDir, copy: str, names: Iterable[str] = ()) -> Observation:
    """Raises SwitchError if the switch does not answer."""
    found = client.request(run_dir, GetApp(file=copy, names=sorted(set(names))))["result"]
    return Observation(
        found["cluster"],
        tuple(Program(*map(row.get, Program._fields)) for row in found["programs"]),
        tuple(Listener(*map(row.get, Listener._fields)) for row in found["services"]),
        found["hosts"],
        tuple(found["stopped"]),
    )


def names_of(plan: Plan) -> list[str]:
    """All that must be observed for a plan."""
    return [plan.name, *(name for part in plan.parts.values() for name in (part.host, part.marker) if name)]


def serves(part: Part, listener: Listener) -> bool:
    if part.ports:
        return listener.port in part.ports
    return listener.protocol == "tcp" or listener.port < FIRST_EPHEMERAL_PORT


def pending(part: Part, program: Program, seen: Observation) -> str | None:
    """What a program of this host has yet to do, as "to …"; None if it is ready."""
    if part.health and program.health != UP:
        return "to pass its health check" + (f" ({program.health_reason})" if program.health_reason else "")
    if part.ready == START or (part.health and not part.ports):
        return None
    listeners = seen.of(program)
    if any(serves(part, each) for each in listeners):
        return None
    others = ", ".join(map(str, sorted({each.port for each in listeners if each.protocol == "tcp"})))
    return goal(part._replace(health="")) + (f" (it listens on {others})" if others else "")


def goal(part: Part) -> str:
    """What makes a part ready, as "to …"."""
    if part.kind == ONCE:
        return "to finish"
    if part.health:
        return "to pass its health check"
    if part.kind != EXTERNAL and part.ready != LISTEN:
        return "to start"
    return "to listen" + (f" on port {' or '.join(map(str, dict.fromkeys(part.ports)))}" if part.ports else "")


def is_ready_here(part: Part, seen: Observation) -> bool:
    """For a part that a systemd unit or `app exec` runs on this host. It needs no listener unless the file says so."""
    part = part._replace(ready=START) if part.ready == AUTO else part
    programs = [each for each in seen.programs if each.label == part.label and not each.managed]
    return part.kind == RUN and any(pending(part, program, seen) is None for program in programs)


def is_ready_anywhere(part: Part, seen: Observation) -> bool:
    """For a part that this runner does not run: another host's, a systemd unit's, or an external application."""
    if part.marker in seen.hosts or is_ready_here(part, seen):
        return True
    healthy = [each for each in seen.listeners if each.state in HEALTHY and serves(part, each)]
    if part.kind == EXTERNAL:
        return any(each.name == part.host and not each.loopback for each in healthy)
    return part.kind == RUN and any(each.label == part.label for each in healthy)


def conflict(plan: Plan, seen: Observation) -> str | None:
    """Why this copy cannot have its names on this host."""
    rename = "give this copy another name with --as NAME"
    for program in seen.programs:
        ours = program.file == plan.digest and program.uid == os.geteuid()
        if program.name not in plan.hosts or ours or program.denial:
            continue
        if program.uid != os.geteuid():
            return f"the name {program.name} is in use by user {program.uid}: {rename}"
        if program.file is not None:
            return f"the name {program.name} is in use by another folder's application (pid {program.pid}): {rename}"
        if seen.of(program):
            return f"the name {program.name} is in use by a server (pid {program.pid}): stop it, or {rename}"
    return None


def elsewhere(plan: Plan, seen: Observation) -> dict[str, list[str]]:
    """The copy's names that other hosts have, with those hosts."""
    return {name: hosts for name in plan.hosts if (hosts := list(filter(None, seen.hosts.get(name, ()))))}


def other_hosts(part: Part, seen: Observation) -> list[str]:
    """Those on which a part is known to run."""
    hosts = {each.host for each in seen.listeners if each.label == part.label}
    return sorted({*hosts, *seen.hosts.get(part.marker or "", ())} - {""})
