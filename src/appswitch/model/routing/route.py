"""Decides where a TCP connection or UDP conversation goes. `table.routes` gathers the inputs.

An *engine namespace* is the network namespace that a container engine, such as Docker, made for a container or pod.
"""

from __future__ import annotations

import errno
from collections.abc import Sequence
from typing import NamedTuple

from appswitch.model.address import is_link_local, is_multicast, is_v4
from appswitch.model.cluster.gateway import ALL_DRAINED, NO_EGRESS_GATEWAY
from appswitch.model.containers import detours, engine_namespace
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity
from appswitch.model.policy.by_name import has_domains
from appswitch.model.policy.groups import Verdict
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import Access, decide
from appswitch.model.routing import balance, granting
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.resolve import resolve
from appswitch.model.routing.results import ByEngine, ByGateway, Decision, Deny, Direct, Refuse
from appswitch.model.secure.reservation import refusal_reason
from appswitch.model.service import TCP, UDP, Service
from appswitch.model.telemetry.flow import NO_OWNER

EGRESS_DENIED = Deny("this program was started with --egress deny", OUTSIDE, outside=True)
NO_GATEWAY = Deny(NO_EGRESS_GATEWAY, OUTSIDE, outside=True)
_GATEWAY_BYPASSES_RULES = Deny("a gateway would bypass the rules of this container's network", OUTSIDE, outside=True)
_NO_OWNER = Refuse(NO_OWNER, errno.EHOSTUNREACH)


class Caller(NamedTuple):
    """The program that connects. `egress` is its setting of `--egress`, and `program` its number if it has one."""

    identity: Identity
    egress: str = "allow"
    container: Container | None = None
    program: int = 0
    restriction: granting.Restriction | None = None


class Lookup(NamedTuple):
    """A destination, and what the table says about it. The fields after `is_vip` matter only if that is false."""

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
    #: The egress gateways, including drained ones.
    gateways: Sequence[Service] = ()
    #: The host of a secure cluster for which the address stays reserved, if any.
    reserved_for: str = ""
    #: The DNS names that the address has for the caller, the most recently used first, if a rule may depend on them.
    names: tuple[str, ...] = ()


def route(caller: Caller, to: Lookup, access: Access) -> Decision:
    """Decide where a connection goes: to a virtual IP, else to a container's address, else outside."""
    if to.is_vip:
        return resolve(caller.identity, to.address, to.port, to.rows, access)
    if to.reserved_for:
        return Refuse(refusal_reason(to.reserved_for), errno.EHOSTUNREACH)
    own = to.caller_namespace
    if own is not None and own.detour == detours.UNCOPIED_RULES and to.protocol == TCP and to.target != own:
        return Deny(detours.EXPLANATIONS[own.detour], OUTSIDE if to.target is None else to.target.name)
    if to.target is not None:
        decision = engine_namespace.resolve(
            caller.identity, to.caller_namespace, to.target, (to.address, to.port), to.protocol, to.rows, access
        )
        # A program outside containers is on no engine's network, so it treats that network as outside.
        if caller.container is not None or not isinstance(decision, ByEngine):
            return decision
    return _outside(caller, to, access)


def takes_range_as_outside(container: Container | None, address: bytes) -> bool:
    """Return whether a virtual address that no name holds is an outside one, as in the range of a cloud or a VPN.

    That is so for a container without appswitch.* keys, which must reach what it reaches under runc.
    """
    return container is not None and container.plain and is_v4(address) and not is_link_local(address)


def _outside(caller: Caller, to: Lookup, access: Access) -> Decision:
    """Decide for an outside address. The kernel generator compiles the same checks, in the same order, for BPF."""
    by_engine = engine_namespace.is_left_to_engine(
        caller.container, to.caller_namespace, to.address, egress=caller.egress, virtual=to.virtual
    )
    if caller.egress == "deny" and not by_engine:
        return EGRESS_DENIED
    if to.virtual and not (by_engine or takes_range_as_outside(caller.container, to.address)):
        return _NO_OWNER
    client = access.party(caller.identity)
    verdict, ruled_name = _policy_verdict(client, to, access)
    if not verdict.allowed:
        return Deny(verdict.rule, OUTSIDE, verdict.line, outside=True, name=ruled_name or next(iter(to.names), ""))
    listed: str | Deny = ""
    if caller.restriction is not None:
        listed = granting.check(caller.restriction.allowed, to.address, to.port, to.names)
        if isinstance(listed, Deny) and not caller.restriction.audit:
            return listed
    if to.protocol == UDP and is_multicast(
        to.address
    ):  # last, as `features.containers.relay.multicast` sends all that is not denied
        return _NO_OWNER
    names = tuple(name for name in (listed, ruled_name) if name and isinstance(name, str))
    unenforced = listed if isinstance(listed, Deny) else None
    if by_engine:
        return ByEngine(client, verdict, names=names, unenforced=unenforced)
    if caller.egress != "gateway":
        return Direct(client, verdict, names=names, unenforced=unenforced)
    if to.caller_namespace is not None and to.caller_namespace.detour in detours.STRICT:
        return _GATEWAY_BYPASSES_RULES
    if usable := balance.usable(to.gateways):
        return ByGateway(client, verdict, usable, names=names, unenforced=unenforced)
    return Refuse(ALL_DRAINED, errno.ENETUNREACH) if to.gateways else NO_GATEWAY


def _policy_verdict(client: Party, to: Lookup, access: Access) -> tuple[Verdict, str]:
    """Return the policy's verdict on an outside address, and the name that has decided it, if any."""

    def verdict_for(*names: str) -> Verdict:  # not cached, as an address may have many names
        return decide(access.policy, client, outsider(to.address, names), to.port, to.protocol)

    plain = access.verdict(client, outsider(to.address), to.port, to.protocol)
    if not has_domains(access) or (verdict := verdict_for(*to.names)) == plain:
        return plain, ""
    return verdict, next((name for name in to.names if verdict_for(name) == verdict), "")
