"""The state of a cluster, and who may reach whom in it, as the manual describes. It imports nothing from AppSwitch."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, NamedTuple

HOSTS = ("a", "b", "c")
ADMIN = "a"
#: Each of these hosts is both an ingress and an egress gateway.
GATEWAYS = ("b", "c")
NAMES = ("web", "api", "db")
IPV6_NAME = "db"
APPLICATION = "shop"
PORT = 80
PART_PORTS = {"front": 80, "store": 81}
#: The outer ports, by name and by where it is published.
PUBLISHED_PORTS = {("web", "host"): 8000, ("api", "host"): 8001, ("web", "gateways"): 9000, ("api", "gateways"): 9001}
SITES = ("four.example", "six.example")
#: The ID of the client that is outside AppSwitch.
VISITOR = "visitor"

#: None means that the manual leaves it open.
Verdict = bool | None
Selector = dict[str, Any]


@dataclass
class Program:
    id: str
    host: str
    name: str
    generator: str = "seccomp"
    tags: dict[str, str] = field(default_factory=dict)
    egress: str = "allow"
    allow_list: set[str] | None = None
    health: str = ""
    published_at: str = ""
    part: str = ""
    is_listening: bool = True
    is_healthy: bool = True
    is_drained: bool = False

    @property
    def port(self) -> int:
        return PART_PORTS.get(self.part, PORT)

    @property
    def identity(self) -> tuple[object, ...]:
        """All that a rule can know of it."""
        return self.name, self.part, self.host, self.tags

    @property
    def tag_list(self) -> list[str]:
        return sorted(f"{key}={value}" for key, value in self.tags.items())


#: A string is the name of something outside AppSwitch.
Party = Program | str


@dataclass
class Policy:
    """Each rule has the keys `from`, `to` and `action`. `owners` has the hosts that may use each reserved name."""

    default: str = "group"
    rules: Sequence[dict[str, Any]] = ()
    owners: dict[str, list[str]] = field(default_factory=dict)

    def grants(self, name: str, host: str) -> bool:
        return host in self.owners.get(name, HOSTS)

    def verdict(self, client: Party, server: Party, protocol: str) -> Verdict:
        """Follow "Order of evaluation" in docs/guides/policy.md."""
        programs = [party for party in (client, server) if isinstance(party, Program)]
        is_inside = len(programs) == 2
        is_same = is_inside and programs[0].identity == programs[1].identity
        if not all(self.grants(program.name, program.host) for program in programs):
            return False if is_inside and not is_same else None
        if is_same:
            return True
        for rule in self.rules:
            if _matches(rule["from"], client, protocol) and _matches(rule["to"], server, protocol):
                return rule["action"] != "deny"
        if self.default == "group":
            return len({program.tags.get("group") for program in programs}) == 1
        return self.default == "allow"


def _matches(selector: Selector, party: Party, protocol: str) -> bool:
    attributes: list[tuple[str, object]] = [("protocol", protocol)]
    if isinstance(party, Program):
        attributes += [("name", party.name), ("host", party.host), *(("tag", tag) for tag in party.tag_list)]
    else:
        attributes += [("outside", True), ("domain", party)]
    return all(item in attributes for item in selector.items())


class Probe(NamedTuple):
    """An attempt to reach a name or a site. With the protocol "dns", it looks up `instances.NAME`."""

    client: str
    protocol: str
    name: str
    port: int = PORT
    entrance: str = ""  # the host at whose address it calls a published port
    by_localhost: bool = False

    def __str__(self) -> str:
        way = f" at host {self.entrance}" if self.entrance else " by localhost" if self.by_localhost else ""
        return f"{self.client} -> {self.name}:{self.port}/{self.protocol}{way}"


class State(Enum):
    OPEN = "open"
    CUT = "cut"
    CUT_PENDING = "cut while one of its hosts was away"


@dataclass
class Connection:
    """A TCP connection or a UDP socket that a probe has left open."""

    probe: Probe
    server: str
    socket: int  # its number in the client
    exit_host: str = ""  # the host whose address a site sees
    state: State = State.OPEN
    #: Whether it began while the kernel generator used its fallback for the outside.
    may_use_fallback: bool = False


@dataclass
class Outage:
    """A host is "down" or "isolated", or one of its processes has "exhausted" its descriptors."""

    kind: str
    host: str
    #: Whether the policy or a tag has changed meanwhile.
    has_missed_change: bool = False
    #: The programs that may not have started until the outage ends.
    starting: set[str] = field(default_factory=set)


@dataclass
class Model:
    is_secure: bool = False
    programs: dict[str, Program] = field(default_factory=dict)
    policy: Policy = field(default_factory=Policy)
    policy_version: int = 0
    drained_hosts: set[str] = field(default_factory=set)
    #: The names that an injected fault refuses on each host.
    faults: dict[str, set[str]] = field(default_factory=lambda: {host: set() for host in HOSTS})
    outage: Outage | None = None
    connections: dict[Probe, Connection] = field(default_factory=dict)
    #: Whether a server may hold a connection whose client has closed it unnoticed. `--cut` cannot always judge that.
    has_half_open_connections: bool = False

    def party(self, id_: str) -> Party:
        return self.programs.get(id_, id_)

    def select(self, target: str) -> list[Program]:
        """Return the programs with this ID or name."""
        return [program for program in self.programs.values() if target in (program.id, program.name)]

    def programs_on(self, host: str) -> list[Program]:
        return [program for program in self.programs.values() if program.host == host]

    def outage_of(self, host: str) -> str:
        return self.outage.kind if self.outage and self.outage.host == host else ""

    def is_serving(self, host: str) -> bool:
        return self.outage_of(host) in ("", "isolated")

    def is_outdated(self, host: str) -> bool:
        return bool(self.outage_of(host)) and self.outage.has_missed_change

    def in_contact(self, host: str, other: str) -> bool:
        return self.is_serving(host) if host == other else not (self.outage_of(host) or self.outage_of(other))

    def state_of(self, program: Program) -> str:
        """Return the state that `appswitch services` shows."""
        if not self.policy.grants(program.name, program.host):
            return "denied"
        if program.is_drained or program.host in self.drained_hosts:
            return "draining"
        return "up" if program.is_healthy else "unhealthy"

    def remove(self, id_: str) -> None:
        del self.programs[id_]
        self.forget(lambda connection: connection.probe.client == id_)
        self.forget_tcp(lambda connection: connection.server == id_)

    # Open connections.

    def ends_of(self, connection: Connection) -> list[Program]:
        return [self.programs[id_] for id_ in (connection.probe.client, connection.server) if id_ in self.programs]

    def hosts_of(self, connection: Connection) -> set[str]:
        hosts = {program.host for program in self.ends_of(connection)}
        return {*hosts, connection.probe.entrance, connection.exit_host} - {""}

    def has_outside_fallback(self, client: str) -> bool:
        """Return whether a fault or a rule with a domain may apply ("The fallback" in docs/reference/generators.md)."""
        has_fault = not self.faults[self.programs[client].host].isdisjoint(SITES)
        return has_fault or any("domain" in rule["to"] for rule in self.policy.rules)

    def is_copied_on(self, host: str, connection: Connection) -> bool:
        """Return whether this host's gateway process may copy the data (docs/reference/switch.md)."""
        probe = connection.probe
        ends = self.ends_of(connection)
        if connection.exit_host and ends[0].egress == "gateway":
            return host == connection.exit_host or _has_kernel_end(ends, host)
        if connection.exit_host:
            return connection.may_use_fallback and _has_kernel_end(ends, host)
        if probe.entrance == host and probe.port == PUBLISHED_PORTS[probe.name, "gateways"]:
            return True
        return _has_kernel_end(ends, host)

    def forget(self, is_affected: Callable[[Connection], bool]) -> None:
        """Stop checking the connections of which the manual promises nothing any more."""
        if self.outage:
            self.has_half_open_connections = True
        self.connections = {probe: each for probe, each in self.connections.items() if not is_affected(each)}

    def forget_tcp(self, is_affected: Callable[[Connection], bool]) -> None:
        self.forget(lambda connection: connection.probe.protocol == "tcp" and is_affected(connection))

    def cut(self, may_stay: Callable[[Connection], Verdict]) -> None:
        self.forget(lambda connection: may_stay(connection) is None)
        for connection in self.connections.values():
            if connection.state is State.OPEN and not may_stay(connection):
                is_away = any(map(self.outage_of, self.hosts_of(connection)))
                connection.state = State.CUT_PENDING if is_away else State.CUT


def _has_kernel_end(ends: list[Program], host: str) -> bool:
    return any(program.generator == "kernel" and program.host == host for program in ends)
