"""Gathers from the service table the inputs of `route()`, the pure function that decides where a connection goes.

A destination address is one of these:
- a program's virtual IP, or loopback, which stands for the caller's own virtual IP;
- the address that a container engine gave to an *engine namespace*, which is a container's or pod's network namespace;
- a Kubernetes ClusterIP;
- the address of one instance of a name, or of another host of the caller's application (`redirects.py`);
- an address that is held because its program has ended;
- in a secure cluster, an address that stays reserved for a host that is away;
- any other address, which is outside AppSwitch.

TCP uses `Routes.connect`. UDP finds the listeners itself, and then calls `lookup`, `detour` and `decide`.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from appswitch.linux.network.routes import is_routed
from appswitch.model.containers import detours
from appswitch.model.containers.container import grantee
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import vip_behind
from appswitch.model.policy.by_name import has_domains
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.egress import Virtual
from appswitch.model.routing.engine_paths import Servers
from appswitch.model.routing.redirect import Redirect, ToHost
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import ByProxy, Decision, GoOutside
from appswitch.model.routing.route import Caller, Lookup, detour, route, route_address
from appswitch.model.secure.reservation import Reservation
from appswitch.model.service import TCP, Service
from appswitch.table import redirects
from appswitch.table.containers.neighbour_names import has_only_pods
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


def virtual_addresses(table: Table, virtual_range: str, outside: Sequence[str]) -> Virtual:
    """Return the addresses that only AppSwitch assigns, as this host's routes and the table change."""
    return Virtual(virtual_range, is_routed, outside, lambda address: address in table.former_addresses)


class Routes:
    """The routing decisions of one process. `gateways` returns the egress gateways, including drained ones.

    `outside` has the values of `up --outside-address`.
    """

    def __init__(
        self, table: Table, virtual_range: str, gateways: Callable[[], Sequence[Service]], outside: Sequence[str] = ()
    ) -> None:
        self._table = table
        self._gateways = gateways
        #: The addresses that only AppSwitch assigns. This set changes with the host's routes.
        self.virtual = virtual_addresses(table, virtual_range, outside)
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
        table = self._table
        client = caller.identity
        access = access or table.policy.access()
        vip, visible_address = vip_and_destination(client, address)  # maps loopback to the client's own virtual IP
        depends_on = redirects.dependencies(table, client, vip)
        redirect = redirects.find(table, client, caller.container, address, port, TCP)
        if redirect is not None and (to := self._redirected(caller, redirect, port, is_live)):
            return route(caller, self._with_servers(caller, to, redirect.vip), access), Dependencies(depends_on)

        listeners, is_in_use = table.lookup(vip, port, client=client)
        listeners = list(filter(is_live, listeners))
        if vip == client.vip:  # containers can share a virtual IP, but not see each other's loopback
            listeners = table.engine_namespaces.visible(client, caller.container, listeners, visible_address)
            listeners = redirects.select_for_loopback(table, caller.program, visible_address, listeners)
        to = self.lookup(caller, address, port, TCP, listeners, known=is_in_use)
        if to.is_vip or to.reserved_for:
            return route(caller, self._with_servers(caller, to, vip), access), Dependencies(depends_on)

        if caller.container is not None:
            depends_on.append(client.vip)  # a change of the caller's engine namespace is recorded under its virtual IP
        if (target := to.target) is not None:
            depends_on.append(target.vip)
            listeners, _ = table.lookup(target.vip, port, client=client)
            listeners = [row for row in filter(is_live, listeners) if table.engine_namespaces.owns(target, row)]
            to = self._with_servers(caller, to._replace(rows=listeners), target.vip)
        elif (own := to.caller_namespace) is not None and own.pod:
            to = to._replace(cluster_ip=table.cluster_ips.get(address, port))
            is_left_to_kube_proxy = to.cluster_ip is None and caller.restriction is not None
            if is_left_to_kube_proxy and (last := table.cluster_ips.last_reported(address, port)) and last.endpoints:
                depends_on += [endpoint for endpoint, _ in last.endpoints]
                to = to._replace(is_service_of_pods=has_only_pods(table, own, last))
        to = to._replace(names=(name,) if name else (), is_redirected=redirect is not None)
        decision, by_names = self._with_names(route, caller, to, access)
        # Changes of gateways are not recorded under any address.
        return decision, Dependencies(None if caller.egress == "gateway" else depends_on, to.virtual, by_names)

    def _redirected(
        self, caller: Caller, redirect: Redirect, port: int, is_live: Callable[[Service], bool] | None
    ) -> Lookup | None:
        """Describe an address that stands for a part of a virtual IP. Return None if it does not at this port."""
        client = caller.identity
        listeners, _ = self._table.lookup(redirect.vip, port, client=client)
        listeners = redirect.select(list(filter(is_live, listeners)))
        if isinstance(redirect, ToHost) and not listeners:
            return None
        if redirect.vip == client.vip:  # the address names another replica, even if the virtual IP means this one
            container = caller.container and caller.container._replace(exclusive=False)
            listeners = self._table.engine_namespaces.visible(client, container, listeners, redirect.destination)
        listeners = self._offered(caller, redirect.destination, listeners)
        return Lookup(redirect.destination, port, TCP, listeners, is_vip=True, is_redirected=True)

    def _offered(self, caller: Caller, address: bytes, rows: Sequence[Service]) -> list[Service]:
        """Return the listeners at a virtual IP, without those that would take a container further than runc does."""
        if caller.container is None:
            return list(rows)
        is_local = partial(self._table.local_services.applies, caller.identity, caller.container)
        rows = [row for row in rows if not (row.remote and is_local(row.name, row.tags))]
        namespaces = self._table.engine_namespaces
        if not rows or (own := namespaces.of(caller.container)) is None or own.detour != detours.HOST_RULES:
            return rows
        vip = rows[0].vip
        is_own_vip = vip == caller.identity.vip
        closed = [
            each for each in namespaces.under(vip) if detours.would_bypass(own, each, address, is_own_vip=is_own_vip)
        ]
        return [row for row in rows if not any(namespaces.owns(each, row) for each in closed)]

    def _with_servers(self, caller: Caller, to: Lookup, vip: bytes) -> Lookup:
        """Add the inputs of a detour and of a pod's second path. `vip` is the virtual IP of the destination's rows."""
        engine_namespaces = self._table.engine_namespaces
        is_pod = caller.container is not None and caller.container.in_pod
        may_fall_back = is_pod and to.protocol == TCP and any(row.remote for row in to.rows)
        may_take_detour = to.is_vip and vip != caller.identity.vip
        if not (may_fall_back or may_take_detour) or not (namespaces := engine_namespaces.under(vip)):
            return to
        return to._replace(
            caller_namespace=to.caller_namespace or engine_namespaces.of(caller.container),
            servers=Servers(namespaces, engine_namespaces.owns),
            is_secure=may_fall_back and bool(self._table.trust.authority()),
        )

    def detour(self, caller: Caller, to: Lookup) -> list[tuple[EngineNamespace, bytes]]:
        """Return the namespaces and their addresses that stand in for a virtual IP, if UDP reaches it by a detour."""
        if not to.is_vip:
            return []
        vip, _ = vip_and_destination(caller.identity, to.address)
        with_servers = self._with_servers(caller, to, vip)
        return detour(caller, with_servers) if with_servers.servers.namespaces else []

    def lookup(
        self, caller: Caller, address: bytes, port: int, protocol: int, rows: Sequence[Service] = (), *, known: bool
    ) -> Lookup:
        """Describe a destination. `known` says that it is a virtual IP in use, and `rows` are then its listeners.

        If it is an engine namespace's address, that engine namespace is the result's `target`, and the caller must add
        its listeners.
        """
        if known or vip_and_destination(caller.identity, address)[0] == caller.identity.vip:  # or the caller itself
            return Lookup(address, port, protocol, self._offered(caller, address, rows), is_vip=True)
        if isinstance(reserved := self._table.reservation_at(vip_behind(address)), Reservation):
            return Lookup(address, port, protocol, reserved_for=reserved.host)
        own = self._table.engine_namespaces.of(caller.container)
        target = self._table.engine_namespaces.at(address, own)
        gateways = self._gateways() if caller.egress == "gateway" else ()
        to = Lookup(address, port, protocol, caller_namespace=own, target=target, gateways=gateways)
        if reserved is not None and target is None:  # a running container outranks it
            to = to._replace(hold=reserved)
        if address in self.virtual:
            return to._replace(virtual=True, was_virtual_ip=address in self._table.former_addresses)
        return to

    def decide(self, caller: Caller, destination: Lookup, access: Access | None = None) -> Decision:
        """Decide for the address itself, without translating it."""
        return self._with_names(route_address, caller, destination, access or self._table.policy.access())[0]

    def _with_names[Result: Decision | Translate](
        self, decide: Callable[[Caller, Lookup, Access], Result], caller: Caller, to: Lookup, access: Access
    ) -> tuple[Result, NameDependency | None]:
        """Decide, with the destination's DNS names if a list or a rule may depend on them. Those that it has stay."""
        if to.is_vip or not (caller.needs_names or to.virtual or has_domains(access)):
            return decide(caller, to, access), None
        found = self.names.find(grantee(caller.program, caller.container), to.address)
        result = decide(caller, to._replace(names=to.names + found.names), access)
        decision = result.untranslated if isinstance(result, Translate) else result
        if isinstance(decision, GoOutside):
            is_proxied = caller.proxies.used is not None
            is_final = not (decision.unenforced or has_domains(access) or is_proxied)
            used = (*decision.names, decision.host) if isinstance(decision, ByProxy) else decision.names
            if to.virtual:  # a name may have opened the address
                used = (*used, *found.names[:1])
            dependency = found.dependency(used, is_final=is_final)
            self.names.use(dependency)
            # The proxy is asked for the name that was looked up last, and no stamp records that order.
            return result, dependency.expired() if is_proxied and len(found.names) > 1 else dependency
        return result, found.dependency((), is_final=False)
