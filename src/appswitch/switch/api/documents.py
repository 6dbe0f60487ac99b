"""The types of the JSON documents that the HTTP API returns and that `-o json` prints.

`openapi` generates its schemas from them, so the class names, docstrings and annotations here are published. A later
version may add keys. Times are ISO 8601 in UTC. A key that ends in `_s` or `_us` holds seconds or microseconds.

A *switch* is the AppSwitch daemon of one host, and its *workers* are the processes that answer programs' trapped system
calls. `vip` is a program's virtual IP. A *part* is one program of an application that `appswitch app` runs.
"""

from typing import Annotated, Any, NotRequired, TypedDict

#: The response header that explains why a list is incomplete, as a JSON list of messages.
WARNINGS = "AppSwitch-Warnings"

Tags = Annotated[list[str], "Each is KEY=VALUE."]
Hostname = Annotated[str | None, "The program's own hostname, if it has one."]
EngineTags = Annotated[list[str], "The tags engine.access and engine.network, which name a container's networks."]
Time = Annotated[str, "ISO 8601, in UTC."]
Host = Annotated[str | None, "The host's name in its cluster; null outside a cluster."]
Part = Annotated[str | None, "`api` for the part shop/api of an application; null for other programs."]
ProgramId = Annotated[int, "The program's id on its host."]


class Error(TypedDict):
    """Why a request was refused."""

    error: str


class Process(TypedDict):
    """A process of the switch."""

    role: str
    pid: int


#: An injected fault. `from` is a keyword, so this cannot be a class.
FaultDocument = TypedDict(
    "FaultDocument",
    {
        "id": int,
        "from": Annotated[str | None, "The client, or null for all on this host."],
        "to": str,
        "effect": Annotated[str | None, "refuse, hang, delay or dns-fail. Null if it only cuts."],
        "delay": Annotated[float, "Seconds by which a connect is delayed."],
        "cut": bool,
        "first": int | None,
        "rate": float,
        "hits": int,
        "expires_in": Annotated[float, "Seconds until it ends."],
        "state": Annotated[str, "active, spent (it has had its first hits), expired or cleared."],
    },
)


class Status(TypedDict):
    """The state of the switch."""

    version: str
    core: Annotated[dict[str, Any], "Whether the workers use the optional C implementation, and if not, why."]
    epoll_reader: Annotated[dict[str, Any], "Whether the workers read epolls with BPF, and if not, why."]
    launched: Annotated[int, "Programs that the C version of `run` has started since the supervisor process began."]
    run_dir: str
    range: Annotated[str, "The network from which names get their virtual IPs."]
    dns_forward: Annotated[str, "The outside names that programs may look up: auto, all, or allowed."]
    log: str | None
    uptime_s: float
    programs: int
    services: int
    traps: Annotated[int, "System calls trapped."]
    denied: Annotated[int, "Connections denied by policy."]
    strangers: Annotated[int, "Connections from outside AppSwitch that were closed."]
    workers: int
    restarts: int
    capabilities: Annotated[list[str], "What this version of the switch supports."]
    processes: list[Process]
    problems: list[str]
    warnings: Annotated[list[str], "What needs attention although everything works."]
    health: Annotated[dict[str, Any], "Whether it is live and ready, each process's state, and each problem's kind."]
    policy: Annotated[dict[str, Any], "Its id, whether it is synced, overruled versions, and other problems."]
    counters: dict[str, int]
    cluster: Annotated[dict[str, Any] | None, "Its label and key, and this host's name and address."]
    gateway: Annotated[dict[str, Any] | None, "Its roles, addresses, ports and problems, if this host is one."]
    gateway_connections: Annotated[dict[str, int], "Open TCP connections of its gateway process: ingress, egress."]
    unserved: Annotated[
        list[dict[str, Any]], "Programs of an earlier switch that this one could not adopt, and that have no network."
    ]
    missing: Annotated[list[dict[str, Any]], "Features that this kernel lacks."]
    fenced: Annotated[list[dict[str, Any]], "Programs that stalled a worker, and now have their own."]
    injected_faults: Annotated[list[FaultDocument], "The faults of `appswitch fault` that are in force."]


class ProgramBase(TypedDict):
    """The keys of a program that need no formatting."""

    id: Annotated[int | None, "Null when it has outlived its switch."]
    pid: int
    uid: int
    name: str | None
    part: Part
    vip: str
    tags: Tags
    engine_tags: EngineTags
    since: Time
    services: Annotated[list[int], "Its ports."]
    fenced: Annotated[str | None, "Why it has a worker of its own, if it has one."]
    generator: Annotated[str | None, "How its calls are trapped: seccomp, ptrace or kernel."]
    hostname: Hostname
    problem: NotRequired[str]
    allow_list: NotRequired[Annotated[list[str], "The entries of its allow list, if it has one that is enforced."]]
    options: NotRequired[Annotated[dict[str, Any], "As given to `run`; only in an inspection."]]


class Program(ProgramBase):
    """A process that `appswitch run` started, with all its children."""

    user: str
    command: str


class Service(TypedDict):
    """An instance: one listener or UDP port of one program."""

    name: str | None
    part: Part
    vip: str
    port: int
    protocol: Annotated[str, "tcp or udp."]
    instance: int
    program: ProgramId
    bound: Annotated[str, "The address that the program gave to bind()."]
    address: Annotated[str | None, "The real ip:port behind it."]
    listener: str | None
    transport: str
    balance: str
    tags: Tags
    engine_tags: EngineTags
    since_s: float
    host: Host
    weight: int
    state: Annotated[str, "up, slow, stalled, starting, unhealthy, draining, stopping or denied."]
    state_reason: Annotated[str | None, "Known on the instance's own host."]
    uid: int
    gateways: Annotated[list[dict[str, Any]], "The gateways that publish it: host, addresses, problem."]
    published: Annotated[list[str], "Ports of this host that lead to it, as ip:port or as the URL of `run --open`."]
    hostname: Hostname


class ConnectionBase(TypedDict):
    """The keys of a connection that its own end determines."""

    program: ProgramId
    name: str
    part: Part
    local: str
    peer: str
    side: Annotated[str, "client or server."]
    transport: str
    peer_host: Annotated[str | None, "The other host that the connection leads to or comes from, if there is one."]
    capture_pid: Annotated[int | None, "A process whose network namespace has the packets, unless the host's has them."]
    capture_filter: Annotated[str | None, "A filter for tcpdump that selects the packets, if there are any."]


class Connection(ConnectionBase):
    """One end of an open connection."""

    peer_part: Annotated[str | None, "The part at the other end, as shop/api, if this host can identify it."]


class PortOwnerBase(TypedDict):
    """The keys of a port's owner that need no formatting."""

    port: int
    protocol: str
    pid: int
    program: ProgramId
    uid: int
    name: str | None
    part: Part
    vip: str
    bound: str
    published: list[str]


class PortOwner(PortOwnerBase):
    """A process that listens at a port."""

    command: str
    user: str


class Denial(TypedDict):
    """A connection that policy refused."""

    time: Time
    client: str
    service: str | None
    destination: str
    port: int
    rule: str
    count: Annotated[int, "How often it happened between `first` and `time`."]
    first: Time
    program: ProgramId
    tags: Tags
    dns_name: Annotated[str | None, "The name of an outside destination. A denied DNS query has port 0."]
    advice: Annotated[str | None, "The command that allows it, if the client still runs and its list lacks it."]


class MemberPolicy(TypedDict):
    """The keys of a member that describe its policy."""

    policy: Annotated[str | None, "The id of the policy in force there."]
    policy_error: Annotated[dict[str, str] | None, "The id of a policy that it cannot read or save, and why."]
    policy_cut: Annotated[
        dict[str, Any] | None, "The result of `policy apply --cut`: id, connections `ended`, `unjudged` ones left open."
    ]
    groups_only: Annotated[bool, "Always false."]


class Member(MemberPolicy):
    """A host of the cluster."""

    name: str
    address: str
    port: int
    state: Annotated[str, "alive, suspect, failed or left; unknown while this host's router does not work."]
    since: Time
    services: int | None
    programs: int | None
    own: Annotated[bool, "It is the host that answers."]
    drained: Annotated[bool, "After `drain --host`, it gets no new connections."]
    standby: Annotated[bool, "Its switch went down while programs ran; the next one adopts them."]
    version: str | None
    release: Annotated[int | None, "The number of its release, if that is known. Each release increments it."]
    incompatible: Annotated[bool, "Its release is too old or too new for this host, which refuses its traffic."]
    kind: Annotated[str, "switch or serf."]
    tags: dict[str, str]
    gateway: Annotated[list[str], "Its roles: ingress, egress."]


class InspectionBase(TypedDict):
    """The keys of an inspection that need no formatting."""

    name: str | None
    part: Part
    vip: str
    owners: Annotated[list[int], "The uids of its programs."]
    tags: Tags
    engine_tags: EngineTags
    services: list[Service]
    connections: list[Connection]
    denials: list[Denial]


class Inspection(InspectionBase):
    """The details of one service or program."""

    programs: list[Program]


class ResolvedPort(TypedDict):
    """The predicted result of connecting to one port."""

    port: int
    decision: Annotated[str, "allowed, denied, refused, outside or switch."]
    rule: str
    line: Annotated[int | None, "The rule's line in the policy."]
    audit: bool
    error: Annotated[str | None, "What connect() would fail with."]
    balance: str | None
    instances: Annotated[list[dict[str, Any]], "In the order in which they would be tried."]


class Resolution(TypedDict):
    """The predicted result of connecting to a name."""

    name: str | None
    vip: Annotated[str | None, "Null for an outside name."]
    client: dict[str, Any]
    ports: list[ResolvedPort]


class Key(TypedDict):
    """A key of the cluster."""

    key: Annotated[str, "Its name, which is not secret."]
    primary: bool
    worn: Annotated[float | None, "The fraction of its encryption limit that it has used, from 0 to 1."]
    hosts: Annotated[int, "How many hosts have it."]
    of: Annotated[int, "How many hosts there are."]
    missing: list[dict[str, str]]


class Policy(TypedDict):
    """One version of the policy."""

    version: int
    id: str
    current: bool
    overruled: Annotated[bool, "The version in force was applied on a host that had not received this one."]
    cut: Annotated[bool, "It was applied with `--cut`, which closes the open connections that it denies."]
    time: Time
    user: str
    host: Host
    note: str
    text: NotRequired[Annotated[str, "The TOML document; not in the list of versions."]]


class Flow(TypedDict):
    """One connection attempt, the start of a UDP conversation, or a failed DNS lookup (port 0, verdict failed)."""

    time: Time
    client: str
    program: int | None
    client_host: Host
    service: Annotated[str | None, "Null for an outside address, and for one that no program has."]
    destination: Annotated[str, "The address, or the name that did not resolve."]
    dns_name: Annotated[str | None, "The name that the client last looked up to get this outside address."]
    port: int
    protocol: str
    instance: int | None
    host: Annotated[str | None, "The instance's host."]
    transport: str | None
    verdict: Annotated[str, "allowed, audit, denied, refused or failed."]
    rule: Annotated[str | None, "The rule that decided, or why it failed."]
    setup_us: int | None
    copied: Annotated[str | None, "Why the client's switch copies the connection's data, if it does."]


class Event(TypedDict):
    """Something was added (`came`), removed (`went`) or changed."""

    time: Time
    host: Host
    kind: Annotated[str, "service, program, host, policy or key."]
    action: Annotated[str, "came, went or changed."]
    name: str
    detail: str


class Gap(TypedDict):
    """A line of a stream that warns of missing records."""

    warning: str


class Load(TypedDict):
    """The connection attempts in the requested period, and the connections that are open now."""

    connects: int
    connects_per_s: float
    refusals: int
    refusals_per_s: float
    reason: Annotated[str | None, "The reason for the last refusal."]
    refused_port: Annotated[int | None, "The port of the last refusal."]
    denied: Annotated[int, "The refusals that policy caused."]
    unresolved: Annotated[int, "The refusals that are failed DNS lookups."]
    dns_name: Annotated[str | None, "The name that a client looked up to get this outside address."]
    open: int
    setup_median_us: int | None
    setup_p99_us: int | None


class ServiceLoad(Load):
    """The load of one service on one host."""

    name: str
    host: Host
    instances: int
    states: Annotated[dict[str, int], "The number of instances in each state."]


class Link(Load):
    """The load that one client puts on one service."""

    client: str
    client_host: Host
    service: Annotated[str, "Its name, else its address."]


class Traffic(TypedDict):
    """The load of each service, and of each pair of client and service."""

    services: list[ServiceLoad]
    links: list[Link]
    warnings: list[str]
