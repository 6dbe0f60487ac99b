"""Lets the compiled core (native/core/datagrams/) forward the datagrams of established conversations between hosts.

The core keeps nothing between its calls. It reads the hops, keys, counters and replay windows that Python uses, so
whatever ends or changes a conversation applies to it at once. It leaves every datagram to Python that needs a decision.
"""

from collections.abc import Callable
from functools import partial
from types import ModuleType
from typing import NamedTuple

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.network import device
from appswitch.peer.header.connection import tags_text
from appswitch.peer.header.datagram import ANSWER, DATA, FIRST, REST, DatagramCounters
from appswitch.peer.header.keys import HeaderKey
from appswitch.peer.header.party import party_bytes
from appswitch.peer.header.window import Window, Windows
from appswitch.relay.device_queue import DeviceQueue
from appswitch.relay.other_hosts.path_limits import PathLimit
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.other_hosts.remote_conversations import REMOTE_OWNER, RemoteConversations
from appswitch.relay.packets.packets import FourTuple, deferred_checksum
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowTable, Hop, UdpFlow
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import INDEX, Counters

#: The counters that the core adds to, in the order of its `enum relay_counter`.
COUNTERS = ("datagrams", "udp_sent", "udp_arrived", "udp_batched", "udp_dropped", "core_datagrams")


class AdmittedHeader(NamedTuple):
    """A header that has passed all checks at this version of the table.

    `address` is the very object in the flow's peer, and `source` is the same address as the core has received it.
    """

    header: bytes
    version: int
    address: tuple[str, int]
    source: bytes


class FrameFormat(NamedTuple):
    has_vnet_header: bool
    link_size: int


class CoreForwarder:
    """Holds what the core needs of one relay, and attaches it. `budget` is the packets of a program's turn."""

    __slots__ = (
        *("_remote", "begin_reading", "budget", "counter_indexes", "counter_values", "encode_party", "encode_tags"),
        *("frame_formats", "hops", "link_headers", "peer_type", "queues", "relays", "remote_owner", "send"),
    )

    def __init__(
        self,
        core: ModuleType,
        loop: EventLoop,
        budget: int,
        table: Table,
        counters: Counters,
        flows: FlowTable,
        remote: RemoteConversations,
    ) -> None:
        self._remote = remote
        self.budget = budget
        #: The queue of each program's device, by its descriptor.
        self.queues: dict[int, DeviceQueue] = {}
        self.begin_reading = table._env.begin
        self.hops = flows._hops
        self.relays = remote.relays
        self.counter_values = counters._values
        self.counter_indexes = tuple(INDEX[name] for name in COUNTERS)
        self.remote_owner = REMOTE_OWNER
        self.peer_type = RemotePeer
        self.encode_tags = tags_text
        self.encode_party = party_bytes
        self.link_headers = device.V4_HEADER, device.V6_HEADER
        self.frame_formats = {
            kind: FrameFormat(device.has_vnet_header(kind), size) for kind, size in device.LINK_HEADER_SIZE.items()
        }
        #: Forwards a program's datagrams within a budget, and returns what remains of that for Python.
        self.send: Callable[[DeviceQueue, int], int] = partial(core.send_datagrams, self)
        self.relays.on_readable = partial(core.receive_datagrams, self)
        loop.poll = partial(core.poll_relay, self, loop.fileno())

    def admit(self, packet: bytes, address: tuple[str, int], source: bytes, version: int) -> None:
        """Handle a packet that the core has declined. If it needed no decision, let the core take those like it."""
        received = self.relays.receive(packet, address)
        if received is None:
            return
        if received.kind & (FIRST | REST):
            received = received._replace(kind=received.kind & ~(FIRST | REST))
        if received.kind in (DATA, ANSWER) and (hop := self._remote.established_hop(received, address)):
            header = packet[: len(packet) - len(received.payload)]
            hop.admitted = AdmittedHeader(header, version, hop.flow.peer.address, source)

    def write(self, program: RelayProgram, packet: bytes, segment: int) -> None:
        """Deliver a packet that the core cannot write to the device as it is."""
        program.write(packet, deferred_checksum(packet, segment))


#: The classes of RELAY_LAYOUT in native/core/names.h.
CLASSES = (
    *(AdmittedHeader, CoreForwarder, DatagramCounters, DeviceQueue, FourTuple, FrameFormat, HeaderKey, Hop),
    *(PathLimit, PeerRelays, RelayProgram, RemotePeer, UdpFlow, Window, Windows),
)
