"""Gathers from the service table the inputs of `route()`, the pure function that decides where a connection goes.

A destination address is one of these:
- a program's virtual IP, or loopback, which stands for the caller's own virtual IP;
- the address that a container engine gave to an *engine namespace*, which is a container's or pod's network namespace;
- a Kubernetes ClusterIP;
- the address of one instance of a name, or of another host of the caller's application (`redirects.py`);
- in a secure cluster, an address that stays reserved for a host that is away;
- any other address, which is outside AppSwitch.

TCP uses `Routes.connect`. UDP finds the listeners itself, and then calls `Routes.lookup` and `Routes.decide`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from appswitch.linux.network.routes import is_routed
from appswitch.model.address import is_loopback
from appswitch.model.containers import detours
from appswitch.model.containers.container import grantee
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import vip_behind
from appswitch.model.policy.by_name import has_domains
from appswitch.model.policy.groups import groups
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance, cluster_ip
from appswitch.model.routing.cluster_ip import ClusterIp, Translate
from appswitch.model.routing.egress import Virtual
from appswitch.model.routing.redirect import Redirect, ToHost
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import Decision, Direct, DirectFirst, DirectUnlessServed, GoOutside, Reach
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP, Service
from appswitch.model.states import OPEN
from appswitch.table import redirects
from appswitch.table.outside.outside_names import NameDependency, OutsideNames
from appswitch.table.store import Table


class Dependencies(NamedTuple):
    """What a decision was based on, so that a cache can tell when it is stale."""

    #: The decision is stale once the table's entries for one of these addresses change. If None, after any change.
    addresses: Sequence[bytes] | None
    #: Whether the destination was in `Routes.virtual`; it is stale once that differs. None if that did not matter.
    virtual: bool | None = None
    #: What it needs of the destination's DNS names, for `OutsideNames.use`. None if they did not matter.
    names: NameDependency | None = None


class Routes:
    """The routing decisions of one process. `gateways` returns the egress gateways, including drained ones."""

    def __init__(self, table: Table, virtual_range: str, gateways: Callable[[], Sequence[Service]]) -> None:
        self._table, self._gateways = table, gateways
        #: The addresses that only AppSwitch assigns. This set changes with the host's routes.
        self.virtual = Virtual(virtual_range, is_routed)
        self.names = OutsideNames(table)

    def connect(
        self,
        caller: Caller,
        address: bytes,
        port: int,
        *,
        access: Access | None = None,
        is_live: Callable[[Service], bool] | None = None,
        name: str = "",
    ) -> tuple[Decision | Translate, Dependencies]:
        """Decide where a TCP connect goes. For a ClusterIP or a detour, return a `Translate` with the endpoints.

        `access` is a policy to apply instead of the current one. If `is_live` is given, only listeners that pass count.
        `name` is a DNS name to assume for an outside address, as if the caller had just resolved it.
        """
        table, client = self._table, caller.identity
        vip, visible_address = vip_and_destination(client, address)  # maps loopback to the client's own virtual IP
        depends_on = redirects.dependencies(table, client, vip)
        redirect = redirects.find(table, client, caller.container, address, port, TCP)
        if redirect is not None and (redirected := self._redirected(caller, redirect, port, access, is_live)):
            return redirected, Dependencies(depends_on)

        listeners, is_in_use = table.lookup(vip, port, client=client)
        listeners = list(filter(is_live, listeners))
        if vip == client.vip:  # containers can share a virtual IP, but not see each other's loopback
            listeners = table.engine_namespaces.visible(client, caller.container, listeners, visible_address)
            listeners = redirects.select_for_loopback(table, caller.program, visible_address, listeners)
        destination = self.lookup(caller, address, port, TCP, listeners, known=is_in_use)
        if destination.is_vip or destination.reserved_for:
            return self._to_virtual_ip(caller, destination, access), Dependencies(depends_on)

        if caller.container is not None:
            depends_on.append(client.vip)  # a change of the caller's engine namespace is recorded under its virtual IP
        if (engine_namespace := destination.target) is not None:
            depends_on.append(engine_namespace.vip)
            listeners, _ = table.lookup(engine_namespace.vip, port, client=client)
            listeners = [
                listener
                for listener in filter(is_live, listeners)
                if table.engine_namespaces.owns(engine_namespace, listener)
            ]
            destination = destination._replace(rows=listeners)
        decision, by_names = self._decide(caller, destination._replace(names=(name,) if name else ()), access)
        decision = self._with_fallback(caller, decision)
        if redirect is not None and isinstance(decision, Direct):
            decision = DirectUnlessServed(
                decision.client, decision.verdict, names=decision.names, unenforced=decision.unenforced
            )
        # Changes of gateways are not recorded under any address.
        dependencies = Dependencies(None if caller.egress == "gateway" else depends_on, destination.virtual, by_names)
        own = destination.caller_namespace
        if engine_namespace is None and own is not None and own.pod and (entry := table.cluster_ips.get(address, port)):
            is_judged = (access or table.policy.access()).has_policy or bool(groups(client.tags))
            return Translate(
                entry, decision, cluster_ip.is_left_to_proxy(own, entry, is_judged=is_judged)
            ), dependencies
        return decision, dependencies

    def _to_virtual_ip(self, caller: Caller, to: Lookup, access: Access | None) -> Decision | Translate:
        decision = self.decide(caller, to, access)
        if found := self.detour(caller, to):
            service = ClusterIp(found[0][0].name, tuple((endpoint, to.port) for _, endpoint in found))
            return Translate(service, decision, is_vip=True)
        return self._with_fallback(caller, decision)

    def _redirected(
        self,
        caller: Caller,
        redirect: Redirect,
        port: int,
        access: Access | None,
        is_live: Callable[[Service], bool] | None,
    ) -> Decision | Translate | None:
        """Decide for an address that stands for a part of a virtual IP. Return None if it does not at this port."""
        client = caller.identity
        listeners, _ = self._table.lookup(redirect.vip, port, client=client)
        listeners = redirect.select(list(filter(is_live, listeners)))
        if isinstance(redirect, ToHost) and not listeners:
            return None
        if redirect.vip == client.vip:  # the address names another replica, even if the virtual IP means this one
            container = caller.container and caller.container._replace(exclusive=False)
            listeners = self._table.engine_namespaces.visible(client, container, listeners, redirect.destination)
        decision = self._to_virtual_ip(caller, Lookup(redirect.destination, port, TCP, listeners, is_vip=True), access)
        return replace(decision, is_redirected=True) if isinstance(decision, Reach) else decision

    def detour(self, caller: Caller, to: Lookup) -> list[tuple[EngineNamespace, bytes]]:
        """Return the namespaces and their addresses that stand in for a virtual IP, if it is reached by a detour."""
        vip, _ = vip_and_destination(caller.identity, to.address)
        if not to.is_vip or vip == caller.identity.vip or not (namespaces := self._table.engine_namespaces.under(vip)):
            return []
        own, owns = self._table.engine_namespaces.of(caller.container), self._table.engine_namespaces.owns
        if not any(detours.applies(own, namespace) for namespace in namespaces):
            return []
        rows = balance.usable([row for row in to.rows if row.state in OPEN and not row.own_only])
        found = detours.targets(
            own, [namespace for namespace in namespaces if any(owns(namespace, row) for row in rows)], to.address
        )
        has_others = not all(any(owns(namespace, row) for namespace, _ in found) for row in rows)
        # Instances that only a direct connection reaches would lose a client that may connect directly.
        return [] if has_others and not (own and own.detour) else found

    def _with_fallback(self, caller: Caller, decision: Decision) -> Decision:
        """Add the pod network as a fallback to a pod's connection to another node, except in a secure cluster."""
        engine_namespaces = self._table.engine_namespaces
        if not (isinstance(decision, Reach) and caller.container is not None and caller.container.in_pod):
            return decision
        if not any(row.remote for row in decision.instances) or self._table.trust.authority():
            return decision
        own, addresses = engine_namespaces.of(caller.container), []
        if own is None or decision.source == decision.destination or is_loopback(decision.destination):
            return decision
        namespaces = [
            namespace for vip in {row.vip for row in decision.instances} for namespace in engine_namespaces.under(vip)
        ]
        for row in decision.instances:
            namespace = next((namespace for namespace in namespaces if engine_namespaces.owns(namespace, row)), None)
            if namespace is None or (address := detours.engine_address(own, namespace, decision.destination)) is None:
                return decision
            addresses.append(address)
        fields = decision.instances, decision.destination, decision.source, decision.client, decision.verdicts
        return DirectFirst(*fields, addresses)

    def lookup(
        self, caller: Caller, address: bytes, port: int, protocol: int, rows: Sequence[Service] = (), *, known: bool
    ) -> Lookup:
        """Describe a destination. `known` says that it is a virtual IP in use, and `rows` are then its listeners.

        If it is an engine namespace's address, that engine namespace is the result's `target`, and the caller must add
        its listeners.
        """
        if known or vip_and_destination(caller.identity, address)[0] == caller.identity.vip:  # or the caller itself
            return Lookup(address, port, protocol, rows, is_vip=True)
        if (reservation := self._table.reservations.at(vip_behind(address))) is not None:
            return Lookup(address, port, protocol, reserved_for=reservation.host)
        own = self._table.engine_namespaces.of(caller.container)
        target = self._table.engine_namespaces.at(address, own)
        gateways = self._gateways() if caller.egress == "gateway" else ()
        is_virtual = address in self.virtual
        return Lookup(
            address, port, protocol, caller_namespace=own, target=target, virtual=is_virtual, gateways=gateways
        )

    def decide(self, caller: Caller, destination: Lookup, access: Access | None = None) -> Decision:
        return self._decide(caller, destination, access)[0]

    def _decide(
        self, caller: Caller, destination: Lookup, access: Access | None
    ) -> tuple[Decision, NameDependency | None]:
        """Decide, with the destination's DNS names if a list or a rule may depend on them. Those that it has stay."""
        access = access or self._table.policy.access()
        if destination.is_vip or not (caller.restriction or has_domains(access)):
            return route(caller, destination, access), None
        found = self.names.find(grantee(caller.program, caller.container), destination.address)
        decision = route(caller, destination._replace(names=destination.names + found.names), access)
        if isinstance(decision, GoOutside):
            dependency = found.dependency(decision.names, is_final=not (decision.unenforced or has_domains(access)))
            self.names.use(dependency)
            return decision, dependency
        return decision, found.dependency((), is_final=False)
