"""The gossip's settings. Times are in seconds, and the defaults are memberlist's for a LAN unless noted."""

from collections.abc import Callable
from dataclasses import dataclass, field

Address = tuple[str, int]  # numeric IP address, port


@dataclass(frozen=True, slots=True)
class Timings:
    #: The time between probes. Each probes one member, in a shuffled round over all of them.
    probe_interval: float = 1.0
    #: The time without an ack until indirect probes and TCP are tried (memberlist: 0.5). It should exceed the 99th
    #: percentile of the round trip, and be under half of `probe_interval` so that indirect replies arrive in time.
    probe_timeout: float = 0.25
    #: The interval for repeating an unanswered ping, for twice `probe_timeout`, so that one lost datagram is harmless.
    probe_repeat: float = 0.05
    #: The number of members that are asked to probe indirectly.
    indirect_probes: int = 3
    #: The longest time that a broadcast waits for a datagram of its own.
    gossip_interval: float = 0.2
    #: The number of members that get broadcasts in each gossip interval.
    gossip_nodes: int = 3
    #: The number of members that get an urgent broadcast immediately, in a "burst". That covers a small cluster.
    burst_nodes: int = 8
    #: The minimum time between bursts. Broadcasts that are queued in between share the next burst's datagrams.
    burst_spacing: float = 0.005
    #: How long dead members still get broadcasts, so that one that was wrongly declared dead can refute it.
    gossip_to_the_dead: float = 30.0
    #: The interval for synchronizing state with one random member. It grows above 32 members.
    push_pull_interval: float = 30.0
    #: A suspect has `suspicion_mult * log10(members) * probe_interval` to refute once enough members confirm the
    #: suspicion, and `suspicion_max_mult` times that while none does.
    suspicion_mult: int = 4
    suspicion_max_mult: int = 6
    #: How long a member that has announced a restart may stay a suspect.
    restart_grace: float = 60.0
    #: Each broadcast is sent `retransmit_mult * ceil(log10(members + 1))` times.
    retransmit_mult: int = 4
    #: The largest factor by which a member that finds itself slow stretches its probes.
    awareness_max: int = 8
    #: How long a member must be dead before another address may take its name without a higher incarnation. With 0, a
    #: name can move only after a leave or with a higher incarnation.
    reclaim_dead: float = 0.0
    #: The interval for retrying a failed member, with probability failed / live. This heals partitions.
    reconnect_interval: float = 10.0
    #: How long dead members are remembered. After a longer partition, the application must join them again.
    forget_dead: float = 24 * 3600.0
    #: The timeout of a whole TCP exchange: connect, request and response.
    stream_timeout: float = 10.0
    #: How long a join waits for an ack from a member that is listed under our name at another address.
    rival_timeout: float = 2.0


LAN = Timings()

#: Longer timeouts for distant hosts, like memberlist's defaults for a WAN.
WAN = Timings(
    probe_interval=5.0,
    probe_timeout=2.0,
    gossip_interval=0.5,
    gossip_nodes=4,
    gossip_to_the_dead=60.0,
    push_pull_interval=60.0,
    suspicion_mult=6,
    stream_timeout=30.0,
)

#: For a cluster on one machine, and for tests. A failure is detected within about a second.
LOCAL = Timings(
    probe_interval=0.2,
    probe_timeout=0.1,
    indirect_probes=1,
    gossip_interval=0.05,
    gossip_to_the_dead=5.0,
    push_pull_interval=2.0,
    suspicion_mult=3,
    retransmit_mult=3,
    reconnect_interval=0.5,
    stream_timeout=5.0,
)


@dataclass(frozen=True, slots=True)
class GossipLimits:
    """Limits on the resources that peers can consume. Input beyond them is rejected and counted."""

    #: The bytes of an outgoing datagram, including all framing. Incoming ones may have up to 64 KiB.
    packet: int = 1400
    #: The bytes of a full state, after decompression.
    stream: int = 24 << 20
    #: The number of concurrent inbound TCP connections, and the bytes buffered for all connections together. Further
    #: connections are refused, and counted as `gossip_busy`.
    streams: int = 128
    streams_total: int = 64 << 20
    #: The number of members, including dead ones.
    members: int = 16384
    #: The number and total bytes of queued broadcasts. Beyond them, those sent most often are dropped.
    queue: int = 8192
    queue_octets: int = 8 << 20
    #: The number of concurrent indirect probes for other members. Further ones are refused.
    relays: int = 1024


@dataclass(frozen=True, slots=True)
class NodeSettings:
    #: The member's name: unique in the cluster, stable across restarts, and at most 255 bytes.
    name: str
    #: The local address of the UDP and TCP sockets. Port 0 selects one that is free for both.
    bind: Address
    #: The address that is announced to other members. None means the bound address.
    advertise: Address | None = None
    #: The cluster's short id, sent in clear text in every packet; "" for none. Packets with another are rejected.
    label: str = ""
    #: AES keys of 16, 24 or 32 bytes. The first encrypts, all decrypt. Empty means clear text, as in interop tests.
    keys: tuple[bytes, ...] = ()
    #: Metadata that is announced with the name, at most 512 bytes.
    meta: bytes = b""
    #: The minimum, maximum and current version of the delegate protocol. Incompatible members reject each other.
    versions: tuple[int, int, int] = (1, 1, 1)
    #: Returns whether a member may have this name and address. Alive messages that fail the check are ignored.
    admits: Callable[[str, str], bool] = lambda name, address: True
    #: Returns why a member with this name and metadata may not join through this one, or None. The member is told.
    join_refusal: Callable[[str, bytes], str | None] = lambda name, meta: None
    #: Returns whether a member has announced a restart, so that it gets `Timings.restart_grace`.
    is_restarting: Callable[[str], bool] = lambda name: False
    timings: Timings = LAN
    limits: GossipLimits = field(default_factory=GossipLimits)
