"""Keeps each program's map of routes equal to what the table decides.

A connect reads one entry. A changed service replaces its entries one by one; a changed policy or identity replaces the
whole map in one step. A program whose routes do not fit has no map, and all its connects fail.
"""

from __future__ import annotations

import ipaddress
import logging
import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from appswitch.kernel import layout, routes
from appswitch.kernel.directory import Backend, Instance
from appswitch.kernel.hooks import Hooks
from appswitch.kernel.layout import U32
from appswitch.linux.bpf.maps import BpfMap
from appswitch.linux.routes import routed
from appswitch.model import app_tags
from appswitch.model.address import is_loopback, pack
from appswitch.model.health import COMMAND
from appswitch.model.identity import Identity
from appswitch.model.routing import egress
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.decision import Decision, Reach
from appswitch.model.routing.route import Caller
from appswitch.model.service import KERNEL_LISTENER, TCP, Service
from appswitch.peer.egress_gateways import EgressGateways
from appswitch.table.routes import Routes
from appswitch.table.store import Table

log = logging.getLogger("appswitch.compiler")


@dataclass(slots=True)
class Client:
    """`inputs`: what all of its routes depend on. `written`: the entries of its map, by virtual IP."""

    number: int
    identity: Identity
    egress: str = ""
    #: Its health command's `curl localhost` must reach this instance, and no other.
    has_health_command: bool = False
    inputs: object = None
    map: BpfMap | None = None
    written: dict[bytes, routes.Routes] = field(default_factory=dict)
    overflowed: bool = False


class Clients:
    """`alive` is called now and then during long work."""

    def __init__(self, table: Table, hooks: Hooks, virtual_range: str, alive: Callable[[], None]) -> None:
        self._table, self._hooks, self._alive = table, hooks, alive
        self._decisions = Routes(table, virtual_range, EgressGateways(table).all)
        self._virtual = egress.virtual_spans(virtual_range)
        self._routed: list[routes.Span] = []
        self.by_number: dict[int, Client] = {}
        self._installed = {U32.unpack(key)[0] for key in hooks.programs.keys()}  # noqa: SIM118
        self._generations: dict[bytes, int] = {}
        self._vips: dict[Instance, bytes] = {}
        self._backends: Mapping[Instance, Backend] = {}

    def read_host_routes(self) -> bool:
        """Returns whether the host's own networks within the virtual range have changed."""
        before, (first, last) = self._routed, self._virtual[0]
        spans = (_span(each.network) for each in routed())
        self._routed = sorted(span for span in spans if span[0] <= last and first <= span[1])
        return self._routed != before

    def update(self, backends: Mapping[Instance, Backend], moved: Collection[Instance]) -> None:
        """`moved`: the instances whose entry in `backends` has changed since the last call."""
        self._backends = backends
        self._follow_programs()
        own = [client.identity.vip for client in self.by_number.values()]  # one that has lost its claim reaches itself
        before, self._generations = self._generations, self._table.address_generations(own)
        changed = {vip for vip, _ in before.items() ^ self._generations.items()}
        changed |= {self._vips.pop(instance) for instance in moved if instance in self._vips}
        access, instances = self._table.policy.access(), cache(self._instances)
        for number, client in self.by_number.items():
            inputs = access, client.identity, client.egress, self._routed
            try:
                if client.map is not None and inputs == client.inputs:
                    for vip in changed:
                        self._write(client, client.map, vip, self._routes(client, vip, instances(vip)))
                elif changed or inputs != client.inputs:
                    client.inputs = inputs
                    self._replace(number, client, instances)
            except OSError as error:
                self._close(number, client)
                if not client.overflowed:
                    log.error("all connects of %s fail: its routes do not fit (%s)", client.identity.label, error)
                client.overflowed = True
        self._vips = {instance: vip for instance, vip in self._vips.items() if vip in self._generations}

    def decide(self, client: Client, destination: bytes, port: int) -> Decision:
        decision, _ = self._decisions.connect(
            Caller(client.identity, client.egress), destination, port, is_live=self._is_live
        )
        assert not isinstance(decision, Translate)  # only pods have ClusterIPs
        return decision

    def _is_live(self, row: Service) -> bool:
        """The worker learns of a closed listener from us, so its row may still be there."""
        return row.remote or row.transport != KERNEL_LISTENER or ("", row.instance) in self._backends

    def _follow_programs(self) -> None:
        records = {number: each for number, each in self._table.programs().items() if _uses_hooks(each)}
        for number in (self._installed | self.by_number.keys()) - records.keys():
            self._close(number, self.by_number.pop(number, None))
        for number, record in records.items():
            who = Identity(record["name"], pack(record["vip"]), app_tags.pairs(record["tags"]), record["uid"])
            client = self.by_number.setdefault(number, Client(number, who))
            client.identity, client.egress = who, record["options"]["egress"]
            client.has_health_command = (record["options"].get("health") or [""])[0] == COMMAND

    def _instances(self, vip: bytes) -> list[Service]:
        rows = [row for row in self._table.under(vip) if row.proto == TCP]
        self._vips |= {(row.host, row.instance): vip for row in rows if row.transport == KERNEL_LISTENER}
        return rows

    def _routes(self, client: Client, vip: bytes, rows: list[Service]) -> routes.Routes:
        self._alive()
        claimed = self._table.names_of(vip) is not None
        if not (claimed or rows):
            return routes.of_engine_address(vip) if self._table.sandboxes.at(vip, None) else {}

        def direct(row: Service) -> int | None:
            backend = self._backends.get((row.host, row.instance))
            return backend and backend.id

        def decide(destination: bytes, port: int) -> Decision:
            decision = self.decide(client, destination, port)
            if client.has_health_command and is_loopback(destination) and isinstance(decision, Reach):
                own = [row for row in decision.instances if not row.remote and row.program == client.number]
                return replace(decision, instances=own or decision.instances)
            return decision

        is_remote = not self._table.own_claims(vip)
        return routes.of_address(client.identity, vip, rows, decide, direct, claimed=claimed, is_remote=is_remote)

    def _write(self, client: Client, map_: BpfMap, vip: bytes, wanted: routes.Routes) -> None:
        """New entries come first, so that a service's address never looks like one outside."""
        before = client.written.pop(vip, {})
        for key, route in wanted.items():
            if before.get(key) != route:
                map_.put(key, route)
        for key in before.keys() - wanted.keys():
            map_.delete(key)
        if wanted:
            client.written[vip] = wanted

    def _replace(self, number: int, client: Client, instances: Callable[[bytes], list[Service]]) -> None:
        new = BpfMap.create("as_routes", layout.ROUTES)
        if client.map is not None:
            os.close(client.map.fd)
        client.map, client.written = new, {}
        access = self._table.policy.access()
        others = routes.of_other_addresses(client.identity, access, self._virtual, self._routed, egress=client.egress)
        self._write(client, new, b"", others)
        for vip in self._generations:
            self._write(client, new, vip, self._routes(client, vip, instances(vip)))
        self._hooks.programs.put(U32.pack(number), U32.pack(new.fd))
        self._installed.add(number)
        client.overflowed = False

    def _close(self, number: int, client: Client | None) -> None:
        self._hooks.programs.delete(U32.pack(number))
        self._installed.discard(number)
        if client is not None and client.map is not None:
            os.close(client.map.fd)
            client.map, client.written = None, {}


def _uses_hooks(record: Mapping[str, Any]) -> bool:
    return bool(record["options"].get("generator") == "kernel")


def _span(network: ipaddress.IPv4Network) -> routes.Span:
    return pack(str(network.network_address)), pack(str(network.broadcast_address))
