"""The interface by which containers attach to the relay. `appswitch.assembly` names the class that fills it in.

No method is called for a datagram of a known conversation, or for a DNS query that a cache answers.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from appswitch.dns.forward import Stats
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.routing.results import Deny
from appswitch.model.routing.route import Lookup
from appswitch.relay.dns.query import DnsParts, Step
from appswitch.relay.egress.conversations import EgressConversations
from appswitch.relay.packets.packets import Packet, Reason
from appswitch.relay.program import RelayProgram, Socket
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.recovery.resumption import SavedFlows
from appswitch.relay.udp.bound_ports import BoundPorts
from appswitch.relay.udp.conntrack import FlowTable, Hop
from appswitch.relay.udp.local import LocalConversations
from appswitch.relay.udp.outside import Outside
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.route_cache import RouteCache
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.table.telemetry.outcomes import Outcomes


@dataclass(frozen=True, slots=True)
class RelayContext:
    """The parts of the relay that the hooks may use."""

    loop: EventLoop
    table: Table
    stats: Stats
    outcomes: Outcomes
    recorder: ConversationRecorder
    routes: Routes
    route_cache: RouteCache
    flows: FlowTable
    local: LocalConversations
    outside: Outside
    egress: EgressConversations
    bound_ports: BoundPorts
    kept: KeptSockets
    saved: SavedFlows
    #: Calls a function whenever the service table's records of a kind change.
    watch: Callable[[str, Callable[[], None]], None]


class ContainerPeer(Protocol):
    """The target of a hop that a hook has added to the flow table."""

    def send(self, payloads: Iterable[bytes], traffic_class: int, hop_limit: int) -> None:
        """Send a program's datagrams to the peer."""


class ContainerHooks:
    """What the relay does for containers. These defaults serve none, and reach no address that an engine assigned."""

    def __init__(self, context: RelayContext) -> None:
        """This is called once, before any program is attached."""

    # ---- Programs ----

    def can_serve(self, program: RelayProgram) -> bool:
        """Return whether a program that the supervisor has sent may be attached. If not, its device is closed."""
        return program.container is None

    def attach(self, program: RelayProgram) -> None:
        """This is called when the relay begins to serve a program, before it reads the program's ports."""

    def on_bind(self, program: RelayProgram, sock: Socket) -> None:
        """This is called when a container has bound a UDP socket, before its bind() returns."""

    def on_ports(self, program: RelayProgram, served: Collection[Socket], connected: Collection[Socket]) -> None:
        """This is called after each scan of a program's bound UDP sockets."""

    def detach(self, program: RelayProgram) -> None:
        """This is called when the relay stops serving a program, before the program's descriptors are closed."""

    # ---- Packets ----

    def on_group_packet(self, program: RelayProgram, packet: Packet) -> bool:
        """Handle a packet to a multicast or broadcast address. Return whether that was costly."""
        return False

    def engine_address(self, program: RelayProgram, vip: bytes) -> bytes | None:
        """Return the IPv4 address at which the program's engine network reaches a container with this virtual IP."""
        return None

    # ---- New conversations: each `begin` method returns the hop for the first datagram ----

    def begin_at_engine_address(self, program: RelayProgram, packet: Packet, lookup: Lookup, now: float) -> Hop | None:
        """Apply policy to a datagram for the engine namespace `lookup.target`. Return None if it was refused."""
        program.refuse(packet, Reason.HOST)
        return None

    def begin_detour(
        self, program: RelayProgram, packet: Packet, to: EngineNamespace, address: bytes, now: float
    ) -> Hop | None:
        """Do the same for a datagram to a virtual IP that must travel to the engine's `address` of `to` instead."""
        program.refuse(packet, Reason.HOST)
        return None

    def begin_outside(self, program: RelayProgram, packet: Packet, now: float, to: bytes) -> Hop | None:
        """Begin a conversation that policy lets leave from this host. Return None to have the relay open a socket.

        `to` is the packed address that replaces the packet's destination, or empty.
        """
        return None

    def reopen(self, program: RelayProgram, origin: bytes, details: Any) -> None:
        """This is called after a restart, for each conversation that a hook has put into `SavedFlows`."""

    # ---- DNS ----

    def dns_steps(self, parts: DnsParts) -> Sequence[Step]:
        """Return the steps that see a query before the table answers it (`dns/queries.py`). This is called once."""
        return ()

    def chosen_dns_server(self, program: RelayProgram, server: bytes, over_tcp: bool) -> bytes | Deny | None:
        """Return where to forward a query that a program sent to `server`: an address, a denial, or None as usual."""
        return None
