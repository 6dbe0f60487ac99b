"""Keeps the BPF route map of each program whose connects the kernel answers in step with the service table and policy.

BPF programs on its cgroup (the *hooks*) read one entry for each connect. A changed service replaces its entries one by
one; a changed policy or identity replaces the whole map atomically. If the routes do not fit, all connects fail.
A *backend* is a listener that the hooks can connect to directly, because it has a *gate*, a BPF admission filter.
"""

import logging
import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, cached_property, partial

from appswitch.features.kernel import layout
from appswitch.features.kernel.compiler import routes
from appswitch.features.kernel.compiler.directory import Backend, Instance
from appswitch.features.kernel.hooks import Hooks
from appswitch.features.kernel.layout import U32
from appswitch.linux.bpf.maps import BpfMap
from appswitch.linux.network.routes import routed
from appswitch.model.address import is_loopback, pack
from appswitch.model.apps import app_tags
from appswitch.model.holds import Hold
from appswitch.model.identity import Identity
from appswitch.model.options.health import COMMAND
from appswitch.model.routing import egress
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import Decision, Reach
from appswitch.model.routing.route import Caller
from appswitch.model.service import KERNEL_LISTENER, TCP, Service
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.table.instances import at as instances_at
from appswitch.table.outside.hosts_file import HostsFile
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from appswitch.trap.options import ALLOW
lazy from appswitch.table.fault_matching import FaultMatcher

log = logging.getLogger("appswitch.compiler")

#: The key in `HookedProgram.written` of the routes to other hosts' real addresses.
_HOST_PORTS = b"hosts"


@dataclass(slots=True)
class HookedProgram:
    """A program and its route map."""

    number: int
    identity: Identity
    egress: str = ""
    has_health_command: bool = False  # then its `curl localhost` must reach this instance and no other
    links: Mapping[str, str] = field(default_factory=dict)  # its aliases for other names
    inputs: object = None  # what all its routes depend on; a change invalidates them
    map: BpfMap | None = None
    written: dict[bytes, routes.RouteEntries] = field(default_factory=dict)  # mirrors the map, by virtual IP
    overflowed: bool = False  # its routes did not fit, and that was logged

    @property
    def caller(self) -> Caller:
        return Caller(self.identity, self.egress, program=self.number, links=self.links)


class RouteMaps:
    """The route maps of all such programs. `heartbeat` is called regularly during long work."""

    def __init__(
        self, table: Table, hooks: Hooks, virtual_range: str, outside: tuple[str, ...], heartbeat: Callable[[], None]
    ) -> None:
        self._table, self._hooks, self._heartbeat = table, hooks, heartbeat
        self._decisions = Routes(table, virtual_range, EgressGateways(table).all, outside)
        self._virtual = egress.virtual_spans(virtual_range)
        self._host_networks: list[egress.Span] = []
        self._hosts_file = HostsFile()
        self._outside = [egress.span_of(text) for text in outside]
        #: The virtual addresses that may be real servers', as the settings, DNS or the hosts file have named them.
        self._named: list[egress.Span] = []
        self.by_number: dict[int, HookedProgram] = {}
        self._installed = {U32.unpack(key)[0] for key in hooks.programs.keys()}  # noqa: SIM118
        #: A number for each virtual IP that changes whenever its rows (its listeners) in the table do.
        self._generations: dict[bytes, int] = {}
        self._vips: dict[Instance, bytes] = {}  # the virtual IP of each listener that has a gate
        #: The addresses of each virtual IP's single programs. Their routes change with those of the virtual IP.
        self._instance_addresses: dict[bytes, set[bytes]] = {}
        self._backends: Mapping[Instance, Backend] = {}
        self._had_faults: list[int] = []  # the IDs of the injected faults that were in force at the last update

    def read_host_routes(self) -> bool:
        """Reload the host's networks and named addresses within the virtual range. Return whether they have changed."""
        before, (first, last) = self._host_networks, self._virtual[0]
        spans = (egress.span_of(route.network) for route in routed())
        self._host_networks = sorted(span for span in spans if span[0] <= last and first <= span[1])
        return self._host_networks != before or self._read_named() != self._named

    def has_expired_faults(self) -> bool:
        """Return whether the maps still reflect an injected fault that has ended."""
        return self._fault_ids() != self._had_faults

    def _fault_ids(self) -> list[int]:
        return [fault.id for fault in self._table.faults.in_force()] if self._table.has_faults() else []

    @cached_property
    def _fault_matcher(self) -> FaultMatcher:

        return FaultMatcher(self._table, self._decisions.names)

    def _is_faulted(self, client: HookedProgram, destination: bytes, port: int) -> bool:
        return bool(self._had_faults) and self._fault_matcher.may_match(client.caller, destination, port)

    def _has_outside_fault(self, client: HookedProgram) -> bool:
        return bool(self._had_faults) and self._fault_matcher.may_match_outside(client.caller)

    def _read_named(self) -> list[egress.Span]:
        first, last = self._virtual[0]
        addresses = {*self._table.resolved_addresses.all(), *self._hosts_file.addresses()}
        return self._outside + [(address, address) for address in sorted(addresses) if first <= address <= last]

    def update(self, backends: Mapping[Instance, Backend], moved: Collection[Instance]) -> None:
        """Update all route maps. `moved` lists the instances whose entry in `backends` changed since the last call."""
        self._backends = backends
        self._sync_programs()
        self._named = self._read_named()
        self._had_faults = self._fault_ids()
        # The clients' own IPs are always included, because a program that lost its IP still reaches itself.
        client_vips = [client.identity.vip for client in self.by_number.values()]
        before, self._generations = self._generations, self._table.address_generations(client_vips)
        changed = {vip for vip, _ in before.items() ^ self._generations.items()}
        changed |= {self._vips.pop(instance) for instance in moved if instance in self._vips}
        changed |= self._update_instance_addresses(changed)
        access, instances = self._table.policy.access(), cache(self._instances)
        for client in self.by_number.values():
            routed_by = access, client.identity, client.egress, self._host_networks, self._named
            inputs = *routed_by, self._had_faults, self._has_outside_fault(client)
            try:
                if client.map is not None and inputs == client.inputs:
                    self._write(client, client.map, _HOST_PORTS, self._host_routes(client, instances))
                    for vip in changed:
                        self._write(client, client.map, vip, self._routes(client, vip, instances))
                elif changed or inputs != client.inputs:
                    client.inputs = inputs
                    self._replace(client, instances)
            except OSError as error:
                self._remove_map(client.number, client)
                if not client.overflowed:
                    log.error("all connects of %s fail: its routes do not fit (%s)", client.identity.label, error)
                client.overflowed = True
        self._vips = {instance: vip for instance, vip in self._vips.items() if vip in self._generations}

    def _update_instance_addresses(self, vips: set[bytes]) -> set[bytes]:
        """Read the instance addresses of these virtual IPs again. Return both the former and the present ones."""
        affected: set[bytes] = set()
        for vip in vips:
            addresses = {address for each in self._table.instances.at(vip) for address in each.addresses}
            affected |= addresses | self._instance_addresses.pop(vip, set())
            if addresses:
                self._instance_addresses[vip] = addresses
        return affected

    def decide(self, client: HookedProgram, destination: bytes, port: int) -> Decision:
        decision, _ = self._decisions.connect(client.caller, destination, port, is_live=self._is_live)
        if isinstance(decision, Translate):  # the hooks cannot take a detour over a container engine's network
            decision = decision.untranslated
        return decision

    def _is_live(self, row: Service) -> bool:
        """Return False for a gated listener of this host ("") that has closed. Its row stays until we report that."""
        return row.remote or row.transport != KERNEL_LISTENER or ("", row.instance) in self._backends

    def _sync_programs(self) -> None:
        programs = self._table.programs().items()
        records = {number: record for number, record in programs if record["options"].get("generator") == "kernel"}
        for number in (self._installed | self.by_number.keys()) - records.keys():
            self._remove_map(number, self.by_number.pop(number, None))
        for number, record in records.items():
            identity = Identity(record["name"], pack(record["vip"]), app_tags.pairs(record["tags"]), record["uid"])
            client = self.by_number.setdefault(number, HookedProgram(number, identity))
            client.identity, client.egress = identity, record["options"].get("egress", ALLOW)
            client.links = record["options"].get("link") or {}
            client.has_health_command = (record["options"].get("health") or [""])[0] == COMMAND

    def _instances(self, vip: bytes) -> list[Service]:
        """Return the TCP instances of a virtual IP, and remember which of them have a gate."""
        rows = [row for row in self._table.under(vip) if row.proto == TCP]
        self._vips |= {(row.host, row.instance): vip for row in rows if row.transport == KERNEL_LISTENER}
        return rows

    def _routes(
        self, client: HookedProgram, vip: bytes, instances: Callable[[bytes], list[Service]]
    ) -> routes.RouteEntries:
        self._heartbeat()
        if found := instances_at(self._table, vip):
            if vip != found[0].hostname_address:
                return routes.for_instance_address(vip)
            return self._service_routes(client, vip, found[0].vip, instances(found[0].vip), claimed=True)
        rows = instances(vip)
        claimed = self._table.names_of(vip) is not None
        if claimed and vip != client.identity.vip and self._table.is_hidden(vip, client.identity.uid):
            claimed, rows = False, []
        if not claimed and vip != client.identity.vip and (reserved := self._table.reservation_at(vip)) is not None:
            if not isinstance(reserved, Hold):
                return routes.for_reserved_address(vip)
            is_real = reserved.yields_to_real_server and vip not in self._decisions.virtual
            if not (is_real or self._table.engine_namespaces.at(vip, None)):
                return routes.for_held_address(vip)
        if not (claimed or rows):
            return routes.for_engine_address(vip) if self._table.engine_namespaces.at(vip, None) else {}
        return self._service_routes(client, vip, vip, rows, claimed=claimed)

    def _service_routes(
        self, client: HookedProgram, address: bytes, vip: bytes, rows: list[Service], *, claimed: bool
    ) -> routes.RouteEntries:
        """Return the routes for `address`, which is the virtual IP of `rows` or the address of one of its hostnames."""

        def decide(destination: bytes, port: int) -> Decision:
            decision = self.decide(client, destination, port)
            if client.has_health_command and is_loopback(destination) and isinstance(decision, Reach):
                own_instances = [row for row in decision.instances if not row.remote and row.program == client.number]
                return replace(decision, instances=own_instances or decision.instances)
            return decision

        is_remote = any(claim.host for claim in self._table.claims(vip))
        return routes.for_virtual_ip(
            client.identity,
            address,
            rows,
            decide,
            self._gate_id,
            claimed=claimed,
            is_remote=is_remote,
            is_faulted=partial(self._is_faulted, client),
        )

    def _host_routes(self, client: HookedProgram, instances: Callable[[bytes], list[Service]]) -> routes.RouteEntries:
        """Return the routes to the client's application at the real addresses of its other hosts."""
        endpoints = set()
        for row in instances(client.identity.vip):
            if row.remote and (host := self._table.host_addresses.get("", row.host)) is not None:
                unclaimed = (address for address in host.addresses if address not in self._generations)
                endpoints |= {(address, row.port) for address in unclaimed}
        return routes.for_host_ports(
            client.identity, endpoints, partial(self.decide, client), self._gate_id, partial(self._is_faulted, client)
        )

    def _gate_id(self, row: Service) -> int | None:
        backend = self._backends.get((row.host, row.instance))
        return backend and backend.id

    def _write(self, client: HookedProgram, map_: BpfMap, vip: bytes, wanted: routes.RouteEntries) -> None:
        """Write a virtual IP's routes. Additions precede deletions, so a service never looks like the outside."""
        before = client.written.pop(vip, {})
        for key, route in wanted.items():
            if before.get(key) != route:
                map_.put(key, route)
        for key in before.keys() - wanted.keys():
            map_.delete(key)
        if wanted:
            client.written[vip] = wanted

    def _replace(self, client: HookedProgram, instances: Callable[[bytes], list[Service]]) -> None:
        """Build a complete new route map for the program, and swap it in."""
        new_map = BpfMap.create("as_routes", layout.ROUTES)
        if client.map is not None:
            os.close(client.map.fd)
        client.map, client.written = new_map, {}
        access = self._table.policy.access()
        others = routes.for_other_addresses(
            client.identity,
            access,
            self._virtual,
            self._host_networks,
            egress=client.egress,
            named=self._named,
            is_faulted=self._has_outside_fault(client),
        )
        self._write(client, new_map, b"", others)  # these routes belong to no virtual IP
        for vip in set(self._generations).union(*self._instance_addresses.values()):
            self._write(client, new_map, vip, self._routes(client, vip, instances))
        self._write(client, new_map, _HOST_PORTS, self._host_routes(client, instances))
        self._hooks.programs.put(U32.pack(client.number), U32.pack(new_map.fd))
        self._installed.add(client.number)
        client.overflowed = False

    def _remove_map(self, number: int, client: HookedProgram | None) -> None:
        """Remove the program's route map, which makes its connects fail."""
        self._hooks.programs.delete(U32.pack(number))
        self._installed.discard(number)
        if client is not None and client.map is not None:
            os.close(client.map.fd)
            client.map, client.written = None, {}
