"""Routes each echo request: first the access checks, then injected faults, and then the reply or the next hop."""

from collections.abc import Iterable
from functools import cached_property, partial

from appswitch.model.faults import REFUSE
from appswitch.model.routing import ping
from appswitch.model.routing.ping import MayPing, Port
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import ByEngine, ByGateway, Decision, Deny, Direct, Refuse
from appswitch.model.service import ICMP
from appswitch.model.telemetry.flow import FAILED, NO_OWNER, REFUSED
from appswitch.relay.container_hooks import ContainerHooks, RelayContext
from appswitch.relay.other_hosts.peer_relays import PeerRelays
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet, Reason, table_form
from appswitch.relay.ping import echo
from appswitch.relay.ping.forwarding import EchoForwarder, IcmpSocketsForbidden
from appswitch.relay.ping.names import NameDecisions, PingedName
from appswitch.relay.ping.other_hosts import PingQueries, PingResult
from appswitch.relay.ping.recording import PingRecorder
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.attached import AttachedPrograms
from appswitch.table import redirects
lazy from appswitch.table.fault_matching import FaultMatcher

_NO_ANSWER = "its host did not answer"
_BY_GATEWAY = "an egress gateway carries only TCP and UDP: to ping from this host, use --egress allow"
_BY_PROXY = "the proxy carries only TCP"
_NO_SOCKETS = "this host forbids ICMP sockets: run `sudo sysctl net.ipv4.ping_group_range='0 2147483647'`"


class Pings:
    def __init__(
        self, context: RelayContext, programs: AttachedPrograms, relays: PeerRelays, containers: ContainerHooks
    ) -> None:
        self._table = context.table
        self._routes = context.routes
        self._stats = context.stats
        self._programs = programs
        self._containers = containers
        self._recorder = PingRecorder(context.table, context.outcomes)
        self._names = NameDecisions(context.table, programs.by_vip)
        self._forwarder = EchoForwarder(context.loop)
        self.queries = PingQueries(context.loop, relays, context.table, self._names, self._recorder)

    def on_packet(self, program: RelayProgram, packet: Packet) -> bool:
        """Handle an echo request whose source has been checked. Return False for any other packet."""
        if not echo.is_request(packet):
            return False
        address = table_form(packet.destination)
        if len(packets.packed(address)) != len(packet.destination):  # an IPv4-mapped address in an IPv6 packet
            return False
        identity = program.caller.identity
        vip, _ = vip_and_destination(identity, address)
        instance = redirects.to_instance(self._table, address)
        if vip == identity.vip or (instance is not None and ("", program.id) in instance.programs):
            program.write(echo.reply(packet))
        elif instance is not None:
            self._to_name(program, packet, PingedName(instance.vip, instance.programs))
        elif not self._table.is_claimed_for(vip, identity.uid):
            self._to_address(program, packet, address, self._decide(program, address))
        elif not self._to_neighbour(program, packet, address):
            self._to_name(program, packet, PingedName(vip))
        return True

    def detach(self, program: RelayProgram) -> None:
        self._forwarder.detach(program)
        self._recorder.forget(program)

    # ---- Virtual IPs ----

    def _to_name(self, program: RelayProgram, request: Packet, to: PingedName) -> None:
        decision = self._names.for_program(program, to)
        if isinstance(decision, Deny):
            self._reject(program, request, decision)
        elif not decision:
            self._reject(program, request, Refuse(NO_OWNER))
        elif self._is_taken_by_fault(program, request):
            return
        elif local := next((each for each in decision if not each.server.host), None):
            self._on_result(program, request, local)
        elif not self.queries.ask(program, to, decision, partial(self._on_result, program, request)):
            self._stats.add("udp_dropped")

    def _on_result(self, program: RelayProgram, request: Packet, result: PingResult) -> None:
        if self._programs.by_id.get(program.id) is not program:  # it has ended meanwhile
            return
        if result is None:
            self._recorder.failed(program, request, FAILED, _NO_ANSWER)
        elif isinstance(result, MayPing):
            self._recorder.answered(program, request, result)
            program.write(echo.reply(request))
        else:
            self._reject(program, request, result)

    def _to_neighbour(self, program: RelayProgram, request: Packet, vip: bytes) -> bool:
        """Send a request over the engine's network and return True, if that leads to a container at the virtual IP."""
        if len(request.destination) != 4 or (address := self._containers.engine_address(program, vip)) is None:
            return False
        if not isinstance(decision := self._decide(program, address), ByEngine):
            return False
        self._to_address(program, request, address, decision)
        return True

    # ---- Other addresses ----

    def _decide(self, program: RelayProgram, address: bytes) -> Decision:
        """Decide for an address that is no virtual IP, by the same checks as for a connection."""
        caller = program.caller
        to = self._routes.lookup(caller, address, *ping.NO_PORT, known=False)

        def decide(port: Port) -> Decision:
            return self._routes.decide(caller, to._replace(port=port[0], protocol=port[1]))

        def is_allowed(port: Port) -> bool:
            return not isinstance(decide(port), Deny)

        def is_denied_by_rule(port: Port) -> bool:
            return isinstance(denial := decide(port), Deny) and bool(denial.line)

        # As under runc, closed ports do not stop a container's ping. Rules that together deny every connection do.
        if (
            caller.container is not None
            and not isinstance(decision := decide(ping.NO_PORT), Deny)
            and not all(map(is_denied_by_rule, ping.SAMPLE_PORTS))
        ):
            return decision
        served: Iterable[Port] = ()
        if (target := to.target) is not None:
            rows = self._table.under(target.vip)
            served = ping.served_ports(row for row in rows if self._table.engine_namespaces.owns(target, row))
        return decide(ping.deciding_port(is_allowed, served))

    def _to_address(self, program: RelayProgram, request: Packet, address: bytes, decision: Decision) -> None:
        if isinstance(decision, Deny | Refuse):
            self._reject(program, request, decision)
        elif not isinstance(decision, Direct | ByEngine):
            self._fail(program, request, _BY_GATEWAY if isinstance(decision, ByGateway) else _BY_PROXY)
        elif not self._is_taken_by_fault(program, request):
            try:
                self._forwarder.send(program, request, packets.packed(address))
            except IcmpSocketsForbidden:
                self._fail(program, request, _NO_SOCKETS)
            except OSError as error:
                self._recorder.failed(program, request, FAILED, error.strerror or str(error))
                _send_unreachable(program, request)
            else:
                self._recorder.forwarded(program, request, decision)

    # ---- Failures ----

    def _reject(self, program: RelayProgram, request: Packet, decision: Deny | Refuse) -> None:
        if isinstance(decision, Deny):
            self._recorder.denied(program, request, decision)
            program.refuse(request, Reason.POLICY)
        else:
            self._recorder.failed(program, request, REFUSED, decision.reason)
            _send_unreachable(program, request)

    def _fail(self, program: RelayProgram, request: Packet, reason: str) -> None:
        """Reject a request that is allowed, but that cannot take the program's way to the outside."""
        self._recorder.failed(program, request, FAILED, reason)
        program.refuse(request, Reason.POLICY)

    @cached_property
    def _fault_matcher(self) -> FaultMatcher:

        return FaultMatcher(self._table, self._routes.names)

    def _is_taken_by_fault(self, program: RelayProgram, request: Packet) -> bool:
        """Refuse or drop a request and return True, if an injected fault takes it."""
        if not self._table.has_faults():
            return False
        client = program.caller._replace(links=program.aliases)
        matching = self._fault_matcher.matching(client, table_form(request.destination), 0, ICMP)
        try:
            fault = self._table.faults.take(matching)
        except OSError:  # the disk is full, so the hit cannot be counted
            return True
        if fault is None:
            return False
        self._stats.add("injected_faults")
        self._recorder.failed(program, request, REFUSED if fault.effect == REFUSE else FAILED, fault.reason)
        if fault.effect == REFUSE:
            program.refuse(request, Reason.PORT)
        return True


def _send_unreachable(program: RelayProgram, request: Packet) -> None:
    if (error := packets.refusal(request)) is not None:
        program.write(error)
