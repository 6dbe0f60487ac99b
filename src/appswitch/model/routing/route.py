"""Decides where a TCP connection or UDP conversation goes. `table.routes` gathers the inputs.

An *engine namespace* is the network namespace that a container engine, such as Docker, made for a container or pod.
"""

import errno
from collections.abc import Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import NamedTuple

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_link_local, is_multicast, is_v4
from appswitch.model.cluster.gateway import ALL_DRAINED, NO_EGRESS_GATEWAY
from appswitch.model.containers import detours, engine_dns, engine_namespace
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.holds import Hold
from appswitch.model.identity import Identity
from appswitch.model.options import forwarder_tags
from appswitch.model.options.proxy import NO_PROXIES, Proxies
from appswitch.model.options.proxy_warnings import for_destination
from appswitch.model.policy.by_name import has_domains
from appswitch.model.policy.groups import Verdict, groups
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import Access, decide
from appswitch.model.routing import balance, egress, engine_paths, granting, proxying
from appswitch.model.routing.cluster_ip import ClusterIp, Translate, is_left_to_kube_proxy
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.engine_paths import Servers
from appswitch.model.routing.resolve import resolve, vip_and_destination
from appswitch.model.routing.results import (
    Audited,
    ByEngine,
    ByGateway,
    Decision,
    Deny,
    Direct,
    DirectUnlessServed,
    Reach,
    Refuse,
)
from appswitch.model.routing.sandbox_other_programs import SandboxedClient
from appswitch.model.secure.reservation import refusal_reason
from appswitch.model.service import TCP, UDP, Service
from appswitch.model.stand_ins import is_stand_in
from appswitch.model.telemetry.flow import ENDED, NO_LISTENER, NO_OWNER

EGRESS_DENIED = Deny("this program was started with --egress deny", OUTSIDE, outside=True)
NO_GATEWAY = Deny(NO_EGRESS_GATEWAY, OUTSIDE, outside=True)
_GATEWAY_BYPASSES_RULES = Deny("a gateway would bypass the rules of this container's network", OUTSIDE, outside=True)
_LINK_LOCAL_BY_GATEWAY = Deny("no gateway leads to a link-local address: use --egress allow", OUTSIDE, outside=True)
_NO_OWNER = Refuse(NO_OWNER, errno.EHOSTUNREACH)


class Caller(NamedTuple):
    """The program that connects. `egress` is its setting of `--egress`, and `program` its number if it has one."""

    identity: Identity
    egress: str = "allow"
    container: Container | None = None
    program: int = 0
    restriction: granting.Restriction | None = None
    proxies: Proxies = NO_PROXIES
    #: Whether it has `--sandbox`, and its aliases for other programs (`--link`).
    is_sandboxed: bool = False
    links: Mapping[str, str] = MappingProxyType({})

    @property
    def sandbox(self) -> SandboxedClient | None:
        return SandboxedClient(self.identity, self.restriction, self.links) if self.is_sandboxed else None

    def limits_at(self, port: int) -> SandboxedClient | None:
        """Return the rules by which it reaches a port of other programs, or None if only the policy applies.

        A DNS server passes on any query, so every allow list applies to its port as a sandbox's does.
        """
        if port == DNS_PORT and self.restriction is not None:
            return SandboxedClient(self.identity, self.restriction, self.links)
        return self.sandbox

    @property
    def needs_names(self) -> bool:
        """Whether the DNS names of an outside address matter to it under any policy."""
        return self.restriction is not None or self.proxies.used is not None


class Lookup(NamedTuple):
    """A destination, and what the table says about it."""

    address: bytes
    port: int
    protocol: int
    #: The instances at that port: those of the virtual IP, or of `target`.
    rows: Sequence[Service] = ()
    #: True if the address is a program's virtual IP, or means the caller itself.
    is_vip: bool = False
    #: The caller's engine namespace, and the one that has the address on its engine's network.
    caller_namespace: EngineNamespace | None = None
    target: EngineNamespace | None = None
    #: True if the address is in a range that only AppSwitch assigns (`egress.Virtual`).
    virtual: bool = False
    #: True if it is `virtual`, and a program has had it. That program may be restarting.
    was_virtual_ip: bool = False
    #: The egress gateways, including drained ones.
    gateways: Sequence[Service] = ()
    #: The host of a secure cluster for which the address stays reserved, if any.
    reserved_for: str = ""
    #: What keeps the address reserved because its program has ended, if anything.
    hold: Hold | None = None
    #: The DNS names that the address has for the caller, the most recently used first, if a rule may depend on them.
    names: tuple[str, ...] = ()
    #: The engine namespaces in which `rows` may run.
    servers: Servers = Servers()
    #: True if hosts must talk through the tunnel of a secure cluster. It matters only for a pod.
    is_secure: bool = False
    #: The Kubernetes Service whose ClusterIP and port this is.
    cluster_ip: ClusterIp | None = None
    #: True if it is a ClusterIP that is left to kube-proxy while the node agent is away, and whose last reported
    #: endpoints all run under AppSwitch. It matters only for an allow list.
    is_service_of_pods: bool = False
    #: True if the caller gave an address that stands for a part of a virtual IP (`redirect.py`). If `is_vip` is false
    #: too, that is another host of its application, which has no listener at the port so far.
    is_redirected: bool = False


def route(caller: Caller, to: Lookup, access: Access) -> Decision | Translate:
    """Decide where a TCP connection goes.

    `route_address` makes every security check. The steps after it only choose a path, and never allow what it has
    denied. The exception is a `Translate`, which names other addresses: each is routed, and so checked, in its turn.
    """
    decision = route_address(caller, to, access)
    own = to.caller_namespace
    if found := detour(caller, to):
        first_namespace, _ = found[0]
        service = ClusterIp(first_namespace.name, tuple((endpoint, to.port) for _, endpoint in found))
        return Translate(service, decision, is_vip=True)
    if to.cluster_ip is not None and to.target is None and own is not None and own.pod:
        is_judged = access.has_policy or bool(groups(caller.identity.tags))
        by_kube_proxy = is_left_to_kube_proxy(own, to.cluster_ip, is_judged=is_judged)
        return Translate(to.cluster_ip, _with_path(caller, to, decision), by_kube_proxy, listed=_listed(caller, to))
    return _with_path(caller, to, decision)


def route_address(caller: Caller, to: Lookup, access: Access) -> Decision:
    """Decide for the address itself: a virtual IP, else a container's address, else an outside one.

    This is the whole decision for a UDP conversation that takes no `detour`.
    """
    if to.is_vip:
        return _to_virtual_ip(caller, to, access)
    if to.reserved_for:
        return Refuse(refusal_reason(to.reserved_for), errno.EHOSTUNREACH)
    if to.hold is not None and (not to.hold.yields_to_real_server or (to.virtual and not _is_real(caller, to))):
        return Refuse(ENDED)
    own = to.caller_namespace
    if own is not None and own.detour == detours.UNCOPIED_RULES and to.protocol == TCP and to.target != own:
        return Deny(detours.EXPLANATIONS[own.detour], OUTSIDE if to.target is None else to.target.name)
    if to.target is not None:
        decision = engine_namespace.resolve(
            caller.identity, to.caller_namespace, to.target, (to.address, to.port), to.protocol, to.rows, access
        )
        if (sandbox := caller.sandbox) is not None and not isinstance(decision, Deny):
            server = to.target.party(access)
            if sandbox.may_reach(server, to.port, to.address):
                caller = caller._replace(restriction=None)  # the container's address needs no entry of its own
            elif not sandbox.is_audited:
                return sandbox.denial(server, to.port)
            elif isinstance(decision, Reach):
                return _audited(decision, sandbox.denial(server, to.port))
        # A program outside containers is on no engine's network, so it treats that network as outside.
        if caller.container is not None or not isinstance(decision, ByEngine):
            return decision
    return _outside(caller, to, access)


def _to_virtual_ip(caller: Caller, to: Lookup, access: Access) -> Decision:
    """Decide for a virtual IP: by the policy, and then for a sandbox, by the programs that its list names."""
    if forwarder_tags.means_machine(caller.identity, to.address):
        return Refuse(NO_LISTENER)  # `host_loopback` decides next
    decision = resolve(caller.identity, to.address, to.port, to.rows, access)
    if (sandbox := caller.limits_at(to.port)) is None or not isinstance(decision, Reach):
        return decision
    listed = [row for row in to.rows if sandbox.may_reach(access.party(row), to.port)]
    if len(listed) == len(to.rows):
        return decision
    if isinstance(narrowed := resolve(caller.identity, to.address, to.port, listed, access), Reach):
        return decision if sandbox.is_audited else narrowed
    denial = sandbox.denial(access.party(decision.instances[0]), to.port)
    return _audited(decision, denial) if sandbox.is_audited else denial


def _audited(reach: Reach, denial: Deny) -> Audited:
    return Audited(reach.instances, reach.destination, reach.source, reach.client, reach.verdicts, unenforced=denial)


def detour(caller: Caller, to: Lookup) -> list[tuple[EngineNamespace, bytes]]:
    """Return the namespaces and their addresses that stand in for a virtual IP, if it is reached by a detour."""
    if not to.is_vip or vip_and_destination(caller.identity, to.address)[0] == caller.identity.vip:
        return []
    return engine_paths.detour(to.caller_namespace, to.servers, to.rows, to.address)


def _with_path(caller: Caller, to: Lookup, decision: Decision) -> Decision:
    """Add how an allowed connection is made: with a pod's second path, under another address, or after a question."""
    if isinstance(decision, Reach):
        if caller.container is not None and caller.container.in_pod and not to.is_secure:
            decision = engine_paths.with_pod_network(to.caller_namespace, to.servers, decision)
        return replace(decision, is_redirected=True) if to.is_redirected and to.is_vip else decision
    if isinstance(decision, Direct) and to.is_redirected:
        return DirectUnlessServed(
            decision.client, decision.verdict, names=decision.names, unenforced=decision.unenforced
        )
    return decision


def takes_range_as_outside(container: Container | None, address: bytes) -> bool:
    """Return whether a virtual address that no name holds is an outside one, as in the range of a cloud or a VPN.

    That is so for a container without appswitch.* keys, which must reach what it reaches under runc.
    """
    return container is not None and container.plain and is_v4(address) and not is_link_local(address)


def _is_real(caller: Caller, to: Lookup) -> bool:
    """Return whether a virtual address that no name holds leads to a real server for this caller."""
    listed = None if caller.restriction is None else caller.restriction.allowed
    names = (*to.names, *engine_dns.hosts_names(caller.container, to.address))
    return takes_range_as_outside(caller.container, to.address) or egress.is_opened(
        to.address, to.port, listed, names, was_virtual_ip=to.was_virtual_ip, is_sandboxed=caller.is_sandboxed
    )


def _outside(caller: Caller, to: Lookup, access: Access) -> Decision:
    """Decide for an outside address. The kernel generator compiles the same checks, in the same order, for BPF."""
    by_engine = engine_namespace.is_left_to_engine(
        caller.container, to.caller_namespace, to.address, egress=caller.egress, virtual=to.virtual
    )
    if caller.egress == "deny" and not by_engine:
        return EGRESS_DENIED
    if to.virtual and not (by_engine or _is_real(caller, to)):
        return Refuse(egress.refusal_reason(to.address), errno.EHOSTUNREACH)
    if is_stand_in(to.address) and not by_engine:
        to = to._replace(names=proxying.names_behind(caller.proxies, to.address, to.names))
        if not to.names:
            return proxying.STRAY_STAND_IN
    client = access.party(caller.identity)
    verdict, ruled_name = _policy_verdict(client, to, access)
    if not verdict.allowed:
        return Deny(verdict.rule, OUTSIDE, verdict.line, outside=True, name=ruled_name or next(iter(to.names), ""))
    listed = None if to.is_service_of_pods else _listed(caller, to)
    if isinstance(listed, Deny) and caller.restriction is not None and not caller.restriction.audit:
        if caller.container is not None and caller.container.in_pod:
            return replace(listed, without_list=_outside(caller._replace(restriction=None), to, access))
        return listed
    # This comes last, because a container's relay sends all multicast that is not denied.
    if to.protocol == UDP and is_multicast(to.address):
        return _NO_OWNER
    names = tuple(name for name in (listed, ruled_name) if name and isinstance(name, str))
    unenforced = listed if isinstance(listed, Deny) else None
    if by_engine:
        return ByEngine(client, verdict, names=names, unenforced=unenforced)
    direct = Direct(client, verdict, names=names, unenforced=unenforced)
    if caller.proxies.used is not None and (path := _behind_proxy(caller, to, access, direct)) is not direct:
        return path
    if caller.egress != "gateway":
        return direct
    if is_link_local(to.address):
        return _LINK_LOCAL_BY_GATEWAY
    if to.caller_namespace is not None and to.caller_namespace.detour in detours.STRICT:
        return _GATEWAY_BYPASSES_RULES
    if usable := balance.usable(to.gateways):
        return ByGateway(client, verdict, usable, names=names, unenforced=unenforced)
    return Refuse(ALL_DRAINED, errno.ENETUNREACH) if to.gateways else NO_GATEWAY


def _listed(caller: Caller, to: Lookup) -> str | Deny | None:
    """Return what the caller's allow list says to an outside address, as `granting.check` does, or None without one."""
    if caller.restriction is None:
        return None
    listed = granting.check(caller.restriction.allowed, to.address, to.port, to.names, caller.container)
    if isinstance(listed, Deny) and (advice := for_destination(caller.proxies, to.address, to.port, to.names)):
        return replace(listed, rule=f"{granting.NOT_LISTED}: {advice}")
    return listed


def _behind_proxy(caller: Caller, to: Lookup, access: Access, direct: Direct) -> Decision:
    """Choose the way for a program with a proxy. The name that the proxy gets must pass the policy alone."""
    names = to.names
    if len(names) > 1 and has_domains(access):
        names = tuple(
            name for name in names if _policy_verdict(direct.client, to._replace(names=(name,)), access)[0].allowed
        )
    return proxying.choose_path(caller.proxies, caller.restriction, direct, (to.address, to.port), to.protocol, names)


def _policy_verdict(client: Party, to: Lookup, access: Access) -> tuple[Verdict, str]:
    """Return the policy's verdict on an outside address, and the name that has decided it, if any."""

    def verdict_for(*names: str) -> Verdict:  # not cached, as an address may have many names
        return decide(access.policy, client, outsider(to.address, names), to.port, to.protocol)

    plain = access.verdict(client, outsider(to.address), to.port, to.protocol)
    if not has_domains(access) or (verdict := verdict_for(*to.names)) == plain:
        return plain, ""
    return verdict, next((name for name in to.names if verdict_for(name) == verdict), "")
