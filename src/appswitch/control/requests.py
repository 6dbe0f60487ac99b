"""The requests of the control socket: one type for each `op`.

The annotations are the schema that `validation.py` enforces. The previous release exchanges the same JSON,
so keep the names of fields, and give a new field a default. The three requests of `appswitch run` are declared in
`wire.py`, so that starting a program does not import this module.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal

from appswitch.control.wire import AttachDescriptors as AttachDescriptors
from appswitch.control.wire import ControlRequest as ControlRequest
from appswitch.control.wire import GetRelease as GetRelease
from appswitch.control.wire import RegisterProgram as RegisterProgram
from appswitch.model.marks import DEFAULT_GRACE
lazy from appswitch.model.routing import cluster_ip
lazy from appswitch.model.serving import draining
lazy from appswitch.model.telemetry import event, flow

# A pair of numbers is an inclusive range, and a frozenset lists the valid values.
Seconds = Annotated[float, (0, 10**12)]
PositiveInt32 = Annotated[int, (1, 2**31 - 1)]


# Queries. The switch answers each in a forked process, unless it is small.


class GetStatus(ControlRequest, op="status"): ...


class GetHealth(ControlRequest, op="health"):
    """Measures only the processes and disks. The supervisor answers this itself, so it is cheap enough for probes."""


class GetTrustStatus(ControlRequest, op="trust-status"): ...


class GetFlowTotals(ControlRequest, op="flow_totals"): ...


class ListServices(ControlRequest, op="services"): ...


class ListMembers(ControlRequest, op="members"): ...


class ListDenials(ControlRequest, op="denials"): ...


class ListReservations(ControlRequest, op="reservations"): ...


class ListPrograms(ControlRequest, op="ps"):
    """Lists this host's programs, their open connections, or the processes that listen on a port."""

    connections: bool = False
    port: int | None = None


class Inspect(ControlRequest, op="inspect"):
    target: str


class ResolveTarget(ControlRequest, op="resolve"):
    """Predicts a connect() by the program `as_`, or else by an unnamed program with `tags` and `uid`."""

    target: str
    as_: str | None = None
    tags: Sequence[str] = ()
    uid: int = 0


class GetApp(ControlRequest, op="app"):
    """Returns the programs and services of the application file with the digest `file`, and those in `names`."""

    file: str
    names: Sequence[str]


class GetPartHosts(ControlRequest, op="part_hosts"):
    """Returns whether the caller's parts have had `names` on other hosts, and which of those have their singletons.

    With `forget`, the switch then forgets the former.
    """

    names: Sequence[str]
    forget: bool = False


class CheckPartClaims(ControlRequest, op="check_part_claims"):
    """Fails if the policy's owners deny these claims to the caller on this host. Root may ask for another `user`."""

    name: str
    ip: str | None = None
    hostname: str | None = None
    tags: Sequence[str] = ()
    has_url: bool = False
    user: Annotated[int, (0, 2**32 - 1)] | None = None


class AssignSingletons(ControlRequest, op="assign_singletons"):
    """Assigns the singletons with these labels to this host. With `release`, it gives them up once they have exited."""

    labels: Sequence[str]
    release: bool = False


class ForgetPorts(ControlRequest, op="forget_ports"):
    """Forgets that the application with the digest `file` has bound `ports`, and what others than `parts` bound."""

    file: str
    parts: Sequence[str]
    ports: Sequence[int]


class CheckNamespace(ControlRequest, op="may_control_apps"):
    """Returns whether the network namespace with this SO_NETNS_COOKIE is the switch's or an unconfined program's."""

    cookie: int


class ConnectToRunner(ControlRequest, op="runner"):
    """Returns the descriptor of a connection to the runner of the application to which the calling sandbox belongs."""


class FindHosts(ControlRequest, op="hosts_running"):
    """Lists the other hosts that run a program with this name or virtual IP."""

    name: str


class AskHosts(ControlRequest, op="hosts"):
    """Forwards the message of another request to `hosts`, by default to all others. The receivers validate it.

    With `name`, the request concerns programs of that name or virtual IP, and a live host that has none may refuse it.
    """

    request: dict[str, Any]
    hosts: Sequence[str] | None = None
    name: str | None = None


class ClusterQuery(ControlRequest):
    """A query about the last `seconds`. With `all_hosts`, the switch asks each host, and merges the results.

    `part` is set in those forwarded queries, and asks for the host's own share.
    """

    seconds: Seconds | None = None
    all_hosts: bool = False
    part: bool = False


class GetTraffic(ClusterQuery, op="traffic"): ...


class HistoryQuery(ClusterQuery):
    """A query that can continue from the `cursor` of an earlier reply. `seen` is one host's share of that cursor."""

    limit: Annotated[int, (0, 10**12)] | None = None
    cursor: str | None = None
    seen: dict[str, int] | None = None


class ListFlows(HistoryQuery, op="flows"):
    client: str | None = None
    service: str | None = None
    verdicts: Sequence[Annotated[str, frozenset(flow.VERDICTS)]] | None = None


class ListEvents(HistoryQuery, op="events"):
    name: str | None = None
    kinds: Sequence[Annotated[str, frozenset(event.KINDS)]] | None = None


class ManagePolicy(ControlRequest, op="policy"):
    """Reads or changes the policy. `show` takes a `version`. `apply` replaces version `after` with `text`.

    `text` is compressed and in base64. `cut` also closes the open connections that the new policy denies.
    `force` applies it even if this host confines no hostile program. `lookups` returns the names by which programs
    found outside addresses.
    """

    action: Literal["history", "show", "inventory", "lookups", "apply"]
    version: str | None = None
    text: str = ""
    after: str | None = None
    cut: bool = False
    note: str = ""
    allow_unknown_keys: bool = False
    force: bool = False


class AddFault(ControlRequest, op="add_fault"):
    """Injects a fault between `client`, or all clients, and `to`. The reply comes once it is enforced.

    `delay` belongs to the effect of that name. `cut` closes the open connections. The fault lasts `seconds`.
    """

    to: str
    client: str | None = None
    effect: Literal["refuse", "hang", "delay", "dns-fail"] | None = None
    delay: Seconds = 0.0
    cut: bool = False
    first: PositiveInt32 | None = None
    rate: float = 1.0
    seconds: Seconds | None = None


class ListFaults(ControlRequest, op="injected_faults"):
    """Lists the injected faults that are in force, and with `ended` also the last ones that have ended."""

    ended: bool = False


class ClearFaults(ControlRequest, op="clear_faults"):
    """Ends the injected faults with these `ids`, or else all, and returns them with their final hits."""

    ids: Sequence[int] | None = None


# Running programs


class Drain(ControlRequest, op="drain"):
    """Drains, undrains or stops programs. `list_skipped` also reports other users' programs."""

    action: Annotated[str, frozenset(draining.ACTIONS)]
    name: str | None = None
    programs: list[int] | None = None
    pid: int | None = None
    seconds: Annotated[float, (0, draining.MAX_DRAIN_TIME)] = 0.0
    grace: Annotated[float, (0, draining.MAX_DRAIN_TIME)] = DEFAULT_GRACE
    list_skipped: bool = False


class ChangeTags(ControlRequest, op="tag"):
    """Changes the tags of the `target` programs. Each change is KEY=VALUE to set a tag, or KEY- to remove one."""

    target: str
    changes: Sequence[str]
    missing_ok: bool = False


class AdmitDebugger(ControlRequest, op="debug"):
    """Keeps the signal tracers away from the `target` programs until this connection closes. Returns their IDs."""

    target: str


class GetAllowLists(ControlRequest, op="allow_lists"):
    """Returns the allow lists of the `target` programs, or else of all programs that have one."""

    target: str | None = None


class ChangeAllowLists(ControlRequest, op="allow"):
    """Adds entries to the allow lists of the `target` programs, or removes them."""

    target: str
    entries: Sequence[str]
    remove: bool = False


class SetOutsideAccess(ControlRequest, op="outside_access"):
    """Replaces the allow list and the host ports of the `target` programs that have a list."""

    target: str
    entries: Sequence[str]
    host_ports: Sequence[str]


class OpenPort(ControlRequest, op="open"):
    """Opens a running program's port to browsers, as `run --open` does."""

    program: int
    port: Annotated[int, (1, 65535)]


class ClosePort(ControlRequest, op="close"):
    """Undoes `OpenPort`."""

    program: int
    port: Annotated[int, (1, 65535)]


class ReportPartPorts(ControlRequest, op="report_part_ports"):
    """Lists the ports with a URL of the caller's application with the digest `file` (`model.apps.focus.PartPort`)."""

    file: str
    folder: str
    ports: Sequence[tuple[Annotated[int, (1, 65535)], str, str, str]]


class SetFocus(ControlRequest, op="focus"):
    """Focuses the caller's application with the digest `file`. With `forward`, all its TCP ports reach the host."""

    file: str
    forward: bool = True


class InheritRank(ControlRequest, op="inherit_rank"):
    """Gives the caller's next application with the digest `successor` the rank and focus that `file` has now."""

    file: str
    successor: str


class ReserveNames(ControlRequest, op="reserve_names"):
    """Lists the names of the caller's stopped applications, so that no URL treats them as subdomains of another.

    `applications` has the application's own name for the names of the caller's copies, or "" where it is not known.
    """

    names: Sequence[str]
    applications: Mapping[str, str] = {}


class ReportCheckouts(ControlRequest, op="report_checkouts"):
    """Lists the roots of the checkouts of the caller's application with the digest `file`. The first is its own."""

    file: str
    application: str
    roots: Sequence[str]


# Requests of the launcher, a C version of `appswitch run` (native/launcher/requests.c). It sends each byte of a string
# as one character.


class CheckLaunch(ControlRequest, op="launch-check"):
    """Asks whether the launcher can handle these `arguments` of `appswitch run`. Each argument ends with a NUL."""

    build: str  # its build ID, which must match the switch's
    run_dir: str
    has_run_dir_option: bool
    arguments: str
    has_proxy_variables: bool = False


class Launch(CheckLaunch, op="launch"):
    """Registers the launcher's program."""

    ifindex: PositiveInt32  # of the device in the program's network namespace
    nodename: str  # as in uname(2)
    hosts: str  # the text of /etc/hosts
    nsswitch: str = ""  # the text of nsswitch.conf
    device_kind: str = ""  # as in `linux.network.device`


class DescribeVeth(ControlRequest, op="launch-veth"):
    """Asks for the netlink messages that create a veth device, for a user without access to TUN."""

    namespace_fd: PositiveInt32


# Containers


class ServeContainer(ControlRequest, op="container"):
    """Hands this connection of the runc wrapper to the switch, or else only reports `firewalled`."""

    version: int | None = None  # of the wrapper's protocol
    firewalled: int | None = None  # the cookie (SO_NETNS_COOKIE) of a container's network namespace that has a firewall


class ChangeLocalServices(ControlRequest, op="local-services"):
    """Adds and removes names of the Compose services that never lead this host's containers to another host."""

    add: Sequence[str] = ()
    remove: Sequence[str] = ()


class ReportKubernetes(ControlRequest, op="kubernetes"):
    """Reports the node agent's changes. A value of None removes an entry.

    Each pod has its tags, whether a NetworkPolicy selects it, and its UID. `detours` has any other cause for which one
    of `pods` stays on the pod network.
    """

    services: Mapping[str, object] = {}
    pods: Mapping[str, tuple[Sequence[str], bool | None, str] | None] = {}
    detours: Mapping[str, str] = {}
    lease: Annotated[float, (0, cluster_ip.MAX_LEASE)] = 0  # seconds for which the report stays valid


# The switch


class SyncSettings(ControlRequest, op="settings"):
    """Returns the effective settings, after saving `options` if they are given."""

    options: Mapping[str, tuple[Sequence[str], str, Sequence[str]]] | None = None  # a `membership.SavedOption` by key


class ServeMetrics(ControlRequest, op="metrics"):
    address: str


class StopSwitch(ControlRequest, op="down"):
    suits_any_release = True
    force: bool = False
    #: Refuse if the next switch could not adopt the running programs.
    require_standby: bool = False


class UpgradeSwitch(ControlRequest, op="upgrade"):
    """Replaces the switch with the package in `path`, which can take over state in these `formats`."""

    python: str
    path: str
    formats: Sequence[int]
    release: int | None = None  # its number
    version: str | None = None


# The cluster


class JoinCluster(ControlRequest, op="join"):
    """Makes the switch a member of a cluster. With `rejoin`, it succeeds even if no member answers."""

    cluster: Mapping[str, str | None]
    rejoin: bool = False


class LeaveCluster(ControlRequest, op="leave"):
    force: bool = False


class ReleaseReservations(ControlRequest, op="release"):
    """Releases the reservations of these names and addresses, or else all. `host` limits that to one host's."""

    targets: Sequence[str] = ()
    host: str = ""


class ReleaseHolds(ControlRequest, op="release_holds"):
    """Like `ReleaseReservations`, for this host's reservations of the names of programs that have ended."""

    targets: Sequence[str] = ()
    host: str = ""


class GiveUpNames(ControlRequest, op="give_up_names"):
    """Says that the ended programs of the application file with the digest `file` were stopped on purpose."""

    file: str


class GetToken(ControlRequest, op="token"): ...


class ManageKeys(ControlRequest, op="key"):
    """Lists or changes the cluster's keys. `key` is the secret to add, or the name of the key to use or remove."""

    action: Annotated[str, frozenset({"list", "add", "use", "remove"})]
    key: str | None = None
    force: bool = False


class ManageTrust(ControlRequest, op="trust"):
    """Administers a secure cluster. The comments name the action that reads each field."""

    action: Literal[
        "init",
        "token",
        "tokens",
        "revoke",
        "remove",
        "export",
        "import",
        "check",
        "advance",
        "spread",
        "rotate",
        "announce",
        "finish",
    ]
    ttl: Seconds = 24 * 3600.0  # token
    uses: int = 0  # token; 0 means any number
    hosts: str = "*"  # token
    id: str = ""  # revoke
    name: str = ""  # remove
    absence: Annotated[int, (0, 10**9)] = 0  # token; in seconds, and 0 means that its hosts are not ephemeral
    keep_token: bool = False  # remove
    may_forget: bool = False  # remove; the caller understands the result of a cluster that is not secure
    force: bool = False  # remove, rotate
    pem: str = ""  # import
    stage: int = 0  # advance
