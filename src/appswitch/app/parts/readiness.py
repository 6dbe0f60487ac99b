"""Asks the switch about an application, and decides which of its parts are ready and whether its names are free.

A *part* is one entry of app.toml. A *copy* is one running application, identified by `plan.digest`; its *runner* is the
process that starts the parts. A *marker* is a name that is registered only to announce that a part is ready.
"""

import os
import socket
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from appswitch.app.file.document import AUTO, EXTERNAL, LISTEN, ONCE, RUN, START
from appswitch.app.plan import Part, Plan
from appswitch.control import client
from appswitch.control.paths import RunDir
from appswitch.control.requests import GetApp
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.apps.app_tags import COMMAND_PART
from appswitch.model.apps.url_names import SUFFIX, with_host
from appswitch.model.states import HEALTHY, UP

#: Seconds for which a new instance that listens is awaited for further ports. Its release may have dropped them.
_FURTHER_PORTS_TIME = 15.0


class ObservedProgram(NamedTuple):
    """A program of this host. The field names are keys of the switch's reply."""

    number: int
    pid: int  # the pid that `appswitch run` had
    namespace: int
    uid: int
    name: str | None
    label: str | None
    file: str | None  # its tag `app.file`, which is its copy's digest
    managed: bool  # a runner started it
    health: str | None
    health_reason: str | None
    denial: str | None = None  # says which of its claims the policy reserves for others
    link_host: str | None = None
    localhost: tuple[int, ...] = ()  # the ports of the host that lead to it without a URL's name
    port_warnings: tuple[str, ...] = ()  # about its ports of `expose` that do not lead to it
    opens: tuple[int, ...] = ()  # the host's ports that are opened for it
    published: tuple[str, ...] = ()  # each ADDRESS:PORT of the host that `expose` leads to it
    is_private: bool = False  # its opened ports admit only its own user
    command: tuple[str, ...] = ()  # its first words, if it is of the asking user's copy and no runner has started it

    @property
    def is_command(self) -> bool:
        """Whether `app run` has started it. A browser's dialer has the same label, but is managed."""
        return not self.managed and self.label == f"{self.name}/{COMMAND_PART}"

    def corrected_url(self, url: str) -> str:
        """Correct one of its URLs: it has the full name if another program has the label."""
        return with_host(url, self.link_host or f"{self.name}{SUFFIX}")


class ObservedListener(NamedTuple):
    """A listener on any host. `host` is "" for this host. The field names are keys of the switch's reply."""

    name: str | None
    label: str | None
    host: str
    program: int
    port: int
    protocol: str
    state: str
    loopback: bool
    is_named_port: bool = False  # the port is in the ephemeral range, but the program has chosen its number

    @property
    def has_fixed_port(self) -> bool:
        return self.port < FIRST_EPHEMERAL_PORT or bool(self.is_named_port)

    @property
    def is_server(self) -> bool:
        """Whether it awaits clients, unlike the UDP port from which a client sends."""
        return self.protocol == "tcp" or self.port < FIRST_EPHEMERAL_PORT


class Observation(NamedTuple):
    """A snapshot of what the switch knows about an application."""

    cluster: bool = False  # this host is in a cluster
    programs: tuple[ObservedProgram, ...] = ()
    listeners: tuple[ObservedListener, ...] = ()
    hosts: dict[str, list[str]] = {}  # the hosts that run each name, where "" is this host
    stopped: tuple[int, ...] = ()  # the numbers of the programs that `appswitch stop` has ended
    focused: bool = False
    taken: tuple[tuple[int, str], ...] = ()  # the ports of the host that the focus could not give it, and why
    host: str | None = None  # this host's name in its cluster
    parts: tuple[tuple[str, str], ...] = ()  # the labels and hosts of the parts that run in the cluster

    @property
    def host_name(self) -> str:
        """This host's name in its cluster, or else the machine's hostname."""
        return self.host or socket.gethostname()

    def listeners_of(self, program: ObservedProgram) -> list[ObservedListener]:
        return [listener for listener in self.listeners if not listener.host and listener.program == program.number]

    def own_programs(self, copy_digest: str) -> list[ObservedProgram]:
        return [program for program in self.programs if program.file == copy_digest and program.uid == os.geteuid()]


def observe(run_dir: RunDir, copy_digest: str, names: Iterable[str] = ()) -> Observation:
    """Ask the switch about a copy and about `names`. Raises SwitchError if it does not answer."""
    reply = client.request(run_dir, GetApp(file=copy_digest, names=sorted(set(names))))["result"]
    focus = reply.get("focus", {})
    return Observation(
        reply["cluster"],
        tuple(map(_program, reply["programs"])),
        tuple(ObservedListener(*map(row.get, ObservedListener._fields)) for row in reply["services"]),
        reply["hosts"],
        tuple(reply["stopped"]),
        focus.get("focused", False),
        tuple((port, why) for port, why in focus.get("taken", ())),
        host=reply["host"],
        parts=tuple((label, host) for label, host in reply["parts"]),
    )


def _program(row: Mapping[str, Any]) -> ObservedProgram:
    """Convert a row of the switch's reply. Its lists become tuples, because programs are used as keys."""
    row = {**ObservedProgram._field_defaults, **row}  # the previous release's switch sends fewer
    values: list[Any] = [row[field] for field in ObservedProgram._fields]
    return ObservedProgram._make(tuple(value) if isinstance(value, list) else value for value in values)


def names_of(plan: Plan) -> list[str]:
    """Return all names that must be observed for a plan."""
    return [plan.name, *(name for part in plan.parts.values() for name in (part.host, part.marker) if name)]


def serves(part: Part, listener: ObservedListener) -> bool:
    """Return whether a listener counts towards the part's readiness."""
    if part.ports:
        return listener.port in part.ports
    return listener.is_server


def unmet_condition(part: Part, program: ObservedProgram, observation: Observation) -> str | None:
    """Describe what a local program must still do, such as "to listen". Return None if it is ready."""
    if part.health and program.health != UP:
        return "to pass its health check" + (f" ({program.health_reason})" if program.health_reason else "")
    if part.ready == START or (part.health and not part.ports):
        return None
    listeners = observation.listeners_of(program)
    if any(serves(part, listener) for listener in listeners):
        return None
    other_ports = ", ".join(map(str, sorted({listener.port for listener in listeners if listener.protocol == "tcp"})))
    return ready_condition(part._replace(health="")) + (f" (it listens on {other_ports})" if other_ports else "")


def unmet_by_comparison(part: Part, program: ObservedProgram, observation: Observation, age: float) -> str | None:
    """Describe what a program that was started `age` seconds ago lacks to take over from the part's other instances.

    This applies if the file does not say when the part is ready. Ports are counted, because their numbers may differ
    between releases and between instances.
    """
    if part.health or part.ports or part.ready == START:
        return None
    ports: defaultdict[tuple[str, int], set[tuple[str, int]]] = defaultdict(set)
    for listener in observation.listeners:
        if listener.label == part.label and listener.is_server:
            ports[listener.host, listener.program].add((listener.protocol, listener.port))
    own = len(ports.pop(("", program.number), ()))
    expected = min(map(len, ports.values()), default=0)
    if own >= expected or (own and age >= _FURTHER_PORTS_TIME):
        return None
    if own:
        return f"to listen on {expected} ports, as the other instances do"
    return 'to listen, as the other instances do; if it no longer does, set ready = "start"'


def ready_condition(part: Part) -> str:
    """Describe what makes a part ready, such as "to listen"."""
    if part.kind == ONCE:
        return "to finish"
    if part.health:
        return "to pass its health check"
    if part.kind != EXTERNAL and part.ready != LISTEN:
        return "to start"
    return "to listen" + (f" on port {' or '.join(map(str, dict.fromkeys(part.ports)))}" if part.ports else "")


def is_ready_here(part: Part, observation: Observation) -> bool:
    """Return whether a part that systemd or `app exec` runs here is ready. By default it needs no listener."""
    part = part._replace(ready=START) if part.ready == AUTO else part
    programs = [each for each in observation.programs if each.label == part.label and not each.managed]
    return part.kind == RUN and any(unmet_condition(part, program, observation) is None for program in programs)


def is_announced_here(part: Part, observation: Observation) -> bool:
    """Return whether this host holds a part's marker."""
    return "" in observation.hosts.get(part.marker or "", ())


def is_ready_anywhere(part: Part, observation: Observation) -> bool:
    """Return whether a part that this runner does not run is ready: on another host, under systemd, or external."""
    if part.is_per_host:
        return is_announced_here(part, observation)
    if part.marker in observation.hosts or is_ready_here(part, observation):
        return True
    healthy = [listener for listener in observation.listeners if listener.state in HEALTHY and serves(part, listener)]
    if part.kind == EXTERNAL:
        return any(listener.name == part.host and not listener.loopback for listener in healthy)
    return part.kind == RUN and any(listener.label == part.label for listener in healthy)


def name_conflict(plan: Plan, observation: Observation) -> str | None:
    """Return an error message if another program on this host uses one of the copy's names, or else None."""
    rename = "give this copy another name with --as NAME"
    for program in observation.programs:
        is_ours = program.file == plan.digest and program.uid == os.geteuid()
        if program.name not in plan.hosts or is_ours or program.denial:
            continue
        if program.uid != os.geteuid():
            return f"the name {program.name} is in use by user {program.uid}: {rename}"
        if program.file is not None:
            return f"the name {program.name} is in use by another folder's application (pid {program.pid}): {rename}"
        if observation.listeners_of(program):
            return f"the name {program.name} is in use by a server (pid {program.pid}): stop it, or {rename}"
    return None


def names_on_other_hosts(plan: Plan, observation: Observation) -> dict[str, list[str]]:
    """Map each of the copy's names that other hosts also use to those hosts."""
    return {name: hosts for name in plan.hosts if (hosts := list(filter(None, observation.hosts.get(name, ()))))}


def other_hosts(part: Part, observation: Observation) -> list[str]:
    """Return the other hosts on which a part is known to run."""
    hosts = {listener.host for listener in observation.listeners if listener.label == part.label}
    return sorted({*hosts, *observation.hosts.get(part.marker or "", ())} - {""})
