"""Every message between the supervisor and its keeper or children.

Stable messages cross versions during an upgrade: the old supervisor talks to the new keeper, and the new supervisor
reads what the old workers sent last. Keep their `op` and field names, and give new fields a default.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from appswitch.channel.codec import Fd, Message
from appswitch.model.containers.container import Container
from appswitch.model.exposure import PublishedSocket
from appswitch.model.identity import Identity, Tags
from appswitch.model.node import LocalNode

# Supervisor to keeper (stable)


class Put(Message, op="put"):
    key: str
    document: dict[str, Any]
    fds: list[Fd]


class Drop(Message, op="drop"):
    """With `answer`, `Dropped` follows when the descriptors are closed."""

    key: str
    answer: bool


class Up(Message, op="up"):
    """The switch serves its control socket."""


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
    """Hold duplicates, and send this message to the sender's successor. `number` is their program, if any."""

    key: str
    fds: list[Fd]
    number: int = 0


class Forget(Message, op="forget"):
    """Close the duplicates. A worker gets `Forgotten` when all are closed."""

    key: str


class Alarm(Message, op="alarm"):
    """The timerfd that expires when the worker is stuck."""

    fds: list[Fd]


class Renew(Message, op="renew"):
    """Replace this worker, to free its memory."""


class Idle(Message, op="idle"):
    """This worker serves no program and holds no connection, so it may be ended."""


class Attached(Message, op="attached"):
    number: int


class Tagged(Message, op="tagged"):
    request: int


class NodeApplied(Message, op="node"):
    """The sender uses the address and keys of a `SetNode`."""


# Worker to gateway (stable)


class Splice(Message, op="splice"):
    """Carry data between a placeholder's peer and the real socket (trap/transports/background.py)."""

    near: Fd
    far: Fd


# Supervisor to worker, relay or gateway


class AttachProgram(Message, op="attach_program"):
    """For a worker, which answers `Attached`. `again`: another worker has served the program before."""

    number: int
    identity: Identity
    options: dict[str, Any]
    again: bool
    listener: Fd
    diag: Fd
    acceptors: list[Fd]
    places: list[PublishedSocket]
    ports: list[Fd]  # one for each place
    trace: Fd | None
    runner: Fd | None
    container: Container | None
    engine: Fd | None
    hooks: Sequence[Fd] = ()  # with the kernel generator, as `fallback`
    fallback: Fd | None = None


class OpenPorts(Message, op="open_ports"):
    """For a worker: an attached program has opened these, too."""

    number: int
    places: list[PublishedSocket]
    ports: list[Fd]  # one for each place


class AttachDevice(Message, op="attach_device"):
    """For the relay, which answers `Attached` if `answer` is set. Without `identity` it carries only DNS."""

    number: int
    kind: str
    vips: list[str]
    device: Fd
    dns: Sequence[Fd] = ()  # UDP sockets on the program's loopback, port 53
    diag: Fd | None = None
    route: Fd | None = None
    name: str = ""
    expected: Sequence[tuple[str, str]] = ()  # the names that it waits for, and their future addresses
    links: Sequence[tuple[str, str]] = ()  # its aliases, and the names that they stand for
    identity: Identity | None = None
    egress: str = ""
    balance: str = ""
    weight: int = 1
    since: float = 0.0
    container: Container | None = None
    engine: Fd | None = None
    answer: bool = False


class DetachDevice(Message, op="detach_device"):
    number: int


class SetTags(Message, op="set_tags"):
    number: int
    tags: Tags
    request: int


class SetNode(Message, op="set_node"):
    node: LocalNode


class SetWorkerCount(Message, op="set_worker_count"):
    count: int


class Forgotten(Message, op="forgotten"):
    key: str


class SpliceQueue(Message, op="splice_queue"):
    """The end of the socket pair for `Splice` that a worker writes, or the one that the gateway reads."""

    queue: Fd


class StartGateway(Message, op="start_gateway"):
    """All of its predecessor's sockets have been sent."""


# Supervisor to compiler, and back


class StartCompiler(Message, op="start_compiler"):
    """The first message."""

    hooks: list[Fd]
    node: LocalNode


class Compile(Message, op="compile"):
    """Answered by `Compiled` when the maps follow the table as it is now."""

    request: int


class Compiled(Message, op="compiled"):
    request: int


# Supervisor to router


class StartRouter(Message, op="start_router"):
    """The first message; answered like `Join`. `starting` is false if only the router was restarted."""

    membership: dict[str, Any]
    must_join: bool
    starting: bool
    rejoin: bool
    #: The file that keeps the membership.
    memory: str


class Join(Message, op="join"):
    """Answered by `Joined` or `JoinFailed`. With `rejoin`, it succeeds even if no seed answers."""

    seeds: list[tuple[str, int]]
    rejoin: bool


class RingApplied(Message, op="ring_applied"):
    """These keys are saved, and every process of this host uses them."""

    ring: dict[str, Any]


class KeyRequest(Message, op="key_request"):
    number: int
    action: str
    key: str
    force: bool


class TrustRequest(Message, op="trust_request"):
    """A client's request about tokens, members or the authority. Answered by `KeyReply`."""

    number: int
    request: dict[str, Any]


# Router to supervisor


class Secured(Message, op="secured"):
    """This host has a certificate, and its programs' traffic uses the tunnel."""


class RestartRouter(Message, op="restart_router"):
    """Trust is enforced now, so the gossip must move into the tunnel."""


class Joined(Message, op="joined"):
    """This host is a member."""


class JoinFailed(Message, op="join_failed"):
    reason: str


class AddressChanged(Message, op="address_changed"):
    address: str
    bind: str


class MembersChanged(Message, op="members_changed"):
    """`addresses`: of some live members. `peers`: see `Membership`."""

    addresses: list[tuple[str, int]]
    peers: list[tuple[str, str, int]]


class RingChanged(Message, op="ring_changed"):
    ring: dict[str, Any]


class SerfKeysChanged(Message, op="serf_keys_changed"):
    keys: tuple[bytes, ...]


class WearChanged(Message, op="wear_changed"):
    wear: Mapping[str, int]


class KeyReply(Message, op="key_reply"):
    number: int
    reply: dict[str, Any]
