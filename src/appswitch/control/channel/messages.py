"""Every message between a switch's supervisor and its keeper (which holds descriptors across restarts) or children.

Workers answer programs' trapped system calls, the relay carries UDP and DNS, the gateway carries outside traffic, and
the router talks to other hosts. A field named `number` is a program's number unless noted. *Stable* messages cross
versions during an upgrade: the old supervisor talks to the new keeper, and the new supervisor reads what the old
workers sent last. Keep their `op` and field names, and give new fields a default.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from appswitch.control.channel.codec import Fd, Message
from appswitch.model.cluster.node import LocalNode
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, Tags
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.options.proxy import NO_PROXIES, Proxies

# Supervisor to any process, and back (stable)


class HealthPing(Message, op="ping"):
    """Asks a process to answer `HealthPong` from its event loop. It is sent only when a client asks about health."""


class HealthPong(Message, op="pong"):
    lacks_descriptors: bool = False


# Supervisor to keeper (stable)


class Put(Message, op="put"):
    """Store a document and descriptors under `key`."""

    key: str
    document: dict[str, Any]
    fds: list[Fd]


class DropEntry(Message, op="drop"):
    """Remove the entry `key`. With `answer`, the keeper sends `Dropped` when its descriptors are closed."""

    key: str
    answer: bool


class Up(Message, op="up"):
    """The switch has started, and serves its control socket."""


class StartFailed(Message, op="failed"):
    reason: str


class Down(Message, op="over"):
    """The switch is down, so the keeper exits."""


class Upgrade(Message, op="become"):
    """Execute the keeper of the version installed at `path`."""

    python: str
    path: str


# Keeper to supervisor (stable)


class Dropped(Message, op="dropped"):
    key: str


class Upgraded(Message, op="succeeded"):
    """A new keeper is ready, after an upgrade or a restart."""


class UpgradeRefused(Message, op="refused"):
    reason: str


# Worker, relay or gateway to supervisor (stable)


class Keep(Message, op="keep"):
    """Hold duplicates of `fds`, and send this message to the sender's successor. `number` is 0 for no program."""

    key: str
    fds: list[Fd]
    number: int = 0


class Forget(Message, op="forget"):
    """Close the duplicates of a `Keep`. A worker gets `Forgotten` when all are closed."""

    key: str


class Alarm(Message, op="alarm"):
    """Carries the timerfd that expires when the worker is stuck."""

    fds: list[Fd]


class Renew(Message, op="renew"):
    """Replace this worker, to free its memory."""


class Idle(Message, op="idle"):
    """This worker serves no program and holds no connection, so it may be stopped."""


class Attached(Message, op="attached"):
    number: int


class ClaimListeners(Message, op="claim_listeners"):
    """This program uses another program's listener, or may have one, and should get its row."""

    number: int


class CallInterrupted(Message, op="call_interrupted"):
    """A signal has interrupted the system call named `call`, and the thread `tid` has not repeated it."""

    number: int
    tid: int
    call: str


class RingDenied(Message, op="ring_denied"):
    """This program has called io_uring_setup(), and lacks `--io-uring`."""

    number: int


class HandlerFound(Message, op="handler_found"):
    """A process of this program handles the signals of children or timers, so a signal tracer should examine it."""

    number: int


class CutUnhealthy(Message, op="cut_unhealthy"):
    """A program has been unhealthy for as long as its `--health-cut` says, and these ports have a healthy instance."""

    number: int
    ports: Sequence[int]


class Listening(Message, op="listening"):
    """A program with `--forward` has a new listener. Its listen() waits for `Forwarded` with this `request` ID."""

    number: int
    request: int


class PageUsesLocalhost(Message, op="page_uses_localhost"):
    """A page at `page_port`, of the copy with this user and digest, has sent a request to localhost at `host_port`."""

    uid: int
    file: str
    page_port: int
    host_port: int


class Applied(Message, op="tagged"):
    """Acknowledges the `SetTags` or `SetAllowList` with this `request` ID."""

    request: int


class Synchronized(Message, op="synchronized"):
    """Answers the `Synchronize` with this `request` ID."""

    request: int


class NodeApplied(Message, op="node"):
    """The sender now uses the address and keys of the last `SetNode`."""


# Worker to gateway (stable)


class Splice(Message, op="splice"):
    """Forward data between `near`, which is connected to a program's socket, and `far`, its real destination."""

    near: Fd
    far: Fd


# Supervisor to worker, relay or gateway


class AttachProgram(Message, op="attach_program"):
    """Tells a worker to serve a program; it answers `Attached`. `again` is true if a worker has served it before."""

    number: int
    identity: Identity
    options: dict[str, Any]
    again: bool
    listener: Fd  # delivers its trapped calls
    diag: Fd  # a sock_diag socket in its network namespace
    acceptors: list[Fd]  # the switch's TCP listeners in that namespace
    places: list[PublishedSocket]  # the host's addresses and ports at which it is published
    ports: list[Fd]  # a listening socket for each of those
    trace: Fd | None  # the file for `run --trace`
    runner: Fd | None  # a socket to the process that runs its health command
    container: Container | None
    engine: Fd | None  # a sock_diag socket in the namespace that the container engine made
    hooks: Sequence[Fd] = ()  # BPF objects; only with `--generator kernel`, as is `fallback`
    fallback: Fd | None = None
    tcp_tables: Sequence[Fd] = ()  # the files that such a program sees as /proc/net/tcp and tcp6
    signal_tracer: Fd | None = None  # the socket to its signal tracer
    report: Fd | None = None  # the socket to its reporter of denials (`--egress-report`)
    proxy_password: str = ""  # not among the options, which are listed
    pid: int = 0  # its first process
    is_tracing_paused: bool = False  # as after `PauseTracing`
    calls: Fd | None = None  # the records of its calls, if its filter may have WAIT_KILLABLE_RECV
    may_change_network: bool = False  # as in `ProgramEntry`


class AttachSignalTracer(Message, op="attach_signal_tracer"):
    """Gives a worker the socket to an attached program's new signal tracer."""

    number: int
    link: Fd


class PauseTracing(Message, op="pause_tracing"):
    """Tells a worker that `appswitch debug` has begun or ended, during which it has no process traced."""

    number: int
    is_paused: bool


class OpenPorts(Message, op="open_ports"):
    """Gives a worker more published ports of an attached program."""

    number: int
    places: list[PublishedSocket]
    ports: list[Fd]  # one socket for each of `places`, in a wrapper (`linux.sockets.wrapped`)


class OpenIdlePort(Message, op="open_idle_port"):
    """Gives a worker the port of a URL whose part is down. `ClosePorts` for no program takes it away."""

    places: list[PublishedSocket]
    ports: list[Fd]  # as for `OpenPorts`


class ClosePorts(Message, op="close_ports"):
    """Takes published ports from an attached program."""

    number: int
    places: list[PublishedSocket]


class Notice(Message, op="notice"):
    """Has the worker show a sentence to the user of an attached program."""

    number: int
    text: str


class Forwarded(Message, op="forwarded"):
    """Answers `Listening`. `notices` tell the program's user which of its ports are not forwarded."""

    number: int
    request: int
    notices: list[str]


class Synchronize(Message, op="synchronize"):
    """Asks a worker to answer `Synchronized`, which shows that it has handled all earlier messages."""

    request: int


class ReleaseListener(Message, op="release_listener"):
    """Tells a worker that the listener with this SO_COOKIE now belongs to another program, and must stay open."""

    cookie: int


class AdoptListener(Message, op="adopt_listener"):
    """Tells a worker that this listener now belongs to its program. Its descriptors have preceded this, in `Keep`."""

    number: int
    cookie: int


class DetachProgram(Message, op="detach_program"):
    """Tells a worker that a program has exited, and that its remaining listeners have no successor."""

    number: int


class AttachDevice(Message, op="attach_device"):
    """Gives the relay a program's network device. With `answer`, the relay replies `Attached`."""

    number: int
    kind: str  # the device's type, for `linux.network.device`
    vips: list[str]  # the program's virtual IPs
    device: Fd
    dns: Sequence[Fd] = ()  # UDP sockets on the program's loopback, port 53
    diag: Fd | None = None
    route: Fd | None = None  # an rtnetlink socket in the program's namespace
    name: str = ""
    expected: Sequence[tuple[str, str]] = ()  # the names that it waits for, and their future addresses
    links: Sequence[tuple[str, str]] = ()  # its aliases, and the names that they stand for
    identity: Identity | None = None  # without it, the relay only answers DNS queries
    egress: str = ""
    balance: str = ""
    weight: int = 1
    since: float = 0.0
    container: Container | None = None
    engine: Fd | None = None  # as in `AttachProgram`
    answer: bool = False
    egress_allow: str = ""  # as in `ProgramOptions`
    egress_audit: bool = False
    proxies: Proxies = NO_PROXIES
    sandbox: bool = False
    report: Fd | None = None  # as in `AttachProgram`
    hosts_writer: Fd | None = None  # the socket to the writer of its /etc/hosts (`--hosts-cache`)
    direct_dns: bool = False
    outside_links: Sequence[str] = ()  # as in `ProgramOptions`
    may_change_network: bool = False  # as in `ProgramEntry`


class DetachDevice(Message, op="detach_device"):
    number: int


class SetTags(Message, op="set_tags"):
    number: int
    tags: Tags
    request: int


class SetAllowList(Message, op="set_allow_list"):
    number: int
    egress_allow: str  # as in `ProgramOptions`
    request: int
    host_ports: tuple[int, ...] = ()


class SetNode(Message, op="set_node"):
    node: LocalNode


class SetWorkerCount(Message, op="set_worker_count"):
    count: int


class Forgotten(Message, op="forgotten"):
    key: str


class SpliceQueue(Message, op="splice_queue"):
    """Carries one end of the socket pair for `Splice`: the writing end to a worker, the reading end to the gateway."""

    queue: Fd


class StartRelay(Message, op="start_relay"):
    """Tells the relay that it has its predecessor's sockets, and all programs that were running at its start."""


class StartGateway(Message, op="start_gateway"):
    """Tells the gateway to start, after all of its predecessor's sockets have been sent."""


# Supervisor to compiler, and back


class StartCompiler(Message, op="start_compiler"):
    """The first message to the compiler, the process that writes routing decisions into the BPF maps."""

    hooks: list[Fd]
    node: LocalNode


class Compile(Message, op="compile"):
    """Update the BPF maps. Answered by `Compiled` when they reflect the current table."""

    request: int


class Compiled(Message, op="compiled"):
    request: int


# Supervisor to router


class StartRouter(Message, op="start_router"):
    """The router's first message, answered like `Join`. `starting` is false if only the router was restarted."""

    membership: dict[str, Any]
    must_join: bool  # the start fails unless a seed admits this host
    starting: bool
    rejoin: bool
    membership_path: str  # the file in which `membership` is saved
    failover_grace: float = 0.0  # the setting in seconds, or 0 if it is off


class Join(Message, op="join"):
    """Join a cluster. Answered by `Joined` or `JoinFailed`. With `rejoin`, it succeeds even if no seed answers."""

    seeds: list[tuple[str, int]]
    rejoin: bool
    token: str = ""  # that of a secure cluster, with which a host that was removed for its absence returns


class RingApplied(Message, op="ring_applied"):
    """This key ring (the cluster's encryption keys) is saved, and every process of this host uses it."""

    ring: dict[str, Any]


class KeyRequest(Message, op="key_request"):
    """A client's request about the cluster's keys. Answered by the `KeyReply` with the same request `number`."""

    number: int
    action: str
    key: str
    force: bool


class TrustRequest(Message, op="trust_request"):
    """A client's request about tokens, members or the authority. Answered like `KeyRequest`."""

    number: int
    request: dict[str, Any]


class SetTunnelOptions(Message, op="set_tunnel_options"):
    """The settings --tunnel-mtu and --tunnel-ports have changed."""

    mtu: int
    ports: str


# Router to supervisor


class Release(Message, op="release"):
    """A client's request to release reservations (see `ReleaseReservations`). Answered like `KeyRequest`."""

    number: int
    targets: list[str]
    host: str


class Secured(Message, op="secured"):
    """This host has a certificate, and its programs' traffic uses the tunnel."""


class RestartRouter(Message, op="restart_router"):
    """The cluster has become secure, so the router must restart to move its gossip into the WireGuard tunnel."""


class Reenrolled(Message, op="reenrolled"):
    """This host was removed for its absence and has a new certificate now, with which a new router must start."""


class Joined(Message, op="joined"):
    """This host is now a member of the cluster."""


class JoinFailed(Message, op="join_failed"):
    reason: str


class AddressChanged(Message, op="address_changed"):
    address: str
    bind: str


class ReachabilityChanged(Message, op="reachability_changed"):
    """Reports why other hosts cannot connect to this one, or "" if that problem has ended."""

    problem: str


class MembersChanged(Message, op="members_changed"):
    """Reports, to be saved, the `addresses` of some live members, and the name, address and port of all `peers`."""

    addresses: list[tuple[str, int]]
    peers: list[tuple[str, str, int]]
    missing: list[tuple[str, str, int]]  # the former members that are still retried


class RingChanged(Message, op="ring_changed"):
    ring: dict[str, Any]


class SerfKeysChanged(Message, op="serf_keys_changed"):
    keys: tuple[bytes, ...]


class KeyUsageChanged(Message, op="wear_changed"):
    """Reports how many packets each of the cluster's keys has encrypted, by key name, to be saved."""

    counts: Mapping[str, int]


class KeyReply(Message, op="key_reply"):
    number: int
    reply: dict[str, Any]
