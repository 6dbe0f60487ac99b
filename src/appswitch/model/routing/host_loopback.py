"""Decides whether a TCP connect to localhost that finds no listener of its own goes to the machine's localhost.

Programs of one virtual IP share a localhost, which is not the machine's. `--host-port` lets them reach ports of the
machine's. A *copy* is one running application of `appswitch app`. `trap.machine_ports` gathers the inputs.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from appswitch.model import app_tags, host_ports
from appswitch.model.address import unpack
from appswitch.model.host_ports import HostPorts
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.results import Decision, Deny, Refuse
from appswitch.model.routing.route import Caller, Lookup, route
from appswitch.model.service import TCP

#: Who listens at a port of the machine. Even with NOBODY, a DNAT rule may lead to a container.
NOBODY, MACHINE, SWITCH = "nobody", "machine", "switch"

_NOT_BY_GATEWAY = Deny("--egress gateway does not lead to this machine's localhost", OUTSIDE, outside=True)


class MachinePort(NamedTuple):
    """A loopback address and port. `binder` is a program of the caller's virtual IP that has ever bound the port."""

    address: bytes
    port: int
    listener: str
    binder: str | None = None


class HostRoute(NamedTuple):
    """A decision that replaces the plain refusal. With `is_notable`, the user should see its reason unasked."""

    decision: Decision
    is_notable: bool = False


def decide(
    caller: Caller, allowed: HostPorts, to: MachinePort, access: Access, also_refused: Iterable[int] = ()
) -> HostRoute | None:
    """Return the route, or None if the plain refusal stands. A hint's flag includes the ports in `also_refused`."""
    is_allowed = host_ports.includes(allowed, to.port)
    if to.listener == SWITCH:
        if to.binder or not is_allowed:
            return None
        reason = "on this machine that port leads to a program under AppSwitch: connect to that program's name"
        return HostRoute(Refuse(reason), is_notable=allowed != host_ports.ALL)
    is_copy = bool(app_tags.file_digests(caller.identity.tags))
    if to.binder or not is_allowed:
        if to.listener == NOBODY:
            return None
        if to.binder:
            reason = f"this machine listens there, but the port is not shared, because {to.binder} has bound it"
            return HostRoute(Refuse(reason), is_notable=is_allowed)
        flag = host_ports.show(host_ports.union(allowed, also_refused, [to.port]))
        remedy = f"use `appswitch app up --host-ports {flag}`" if is_copy else f"add --host-port {to.port} to `run`"
        return HostRoute(Refuse(f"only this machine's own localhost has that port: to reach it, {remedy}"), is_copy)
    is_by_gateway = caller.egress == "gateway"
    decision = _NOT_BY_GATEWAY if is_by_gateway else route(caller, Lookup(to.address, to.port, TCP), access)
    # A client that waits for a server of its own expects a refusal, and not EACCES.
    return None if isinstance(decision, Deny) and to.listener == NOBODY else HostRoute(decision)


def refusal_notice(to: MachinePort, refusal: Refuse) -> str:
    host = "localhost" if unpack(to.address) in ("127.0.0.1", "::1") else unpack(to.address)
    return f"a connection to {host}:{to.port} was refused: {refusal.reason}"


def takeover_warning(port: int, client: str, binder: str) -> str:
    """Return the warning for a port that `binder` has bound after `client` had connected to the machine's."""
    return (
        f"warning: {client} connected to this machine's localhost:{port} before {binder} bound that port, so it may "
        f"have used the wrong server. New connections go to {binder}: leave {port} out of the host ports"
    )
