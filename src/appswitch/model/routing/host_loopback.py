"""Decides whether a TCP connect to localhost that finds no listener of its own goes to the machine's localhost.

Programs of one virtual IP share a localhost, which is not the machine's. `--host-port` lets them reach ports of the
machine's. A *copy* is one running application of `appswitch app`. `trap.addresses.machine_ports` gathers the inputs.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.address import unpack
from appswitch.model.apps import app_tags
from appswitch.model.options import host_ports, proxy_warnings
from appswitch.model.options.host_ports import HostPorts
from appswitch.model.options.proxy import NO_PROXIES
from appswitch.model.policy.verdict import Access
from appswitch.model.routing.egress import OUTSIDE
from appswitch.model.routing.granting import NOT_LISTED
from appswitch.model.routing.results import Decision, Deny, Direct, Refuse
from appswitch.model.routing.route import Caller, Lookup, route_address
from appswitch.model.service import TCP

#: Who listens at a port of the machine. Even with NOBODY, a DNAT rule may lead to a container.
NOBODY = "nobody"
MACHINE = "machine"
SWITCH = "switch"

_NOT_BY_GATEWAY = Deny("--egress gateway does not lead to this machine's localhost", OUTSIDE, outside=True)
_MAY_BE_MAIN_FOLDERS = (
    "this machine listens there, but that may be the main folder's container, and the copy has a localhost of its own: "
    "start this copy's container, as with `appswitch app run -- docker compose up -d` (for a server that all "
    "copies may share, see docs/guides/apps.md#host-ports)"
)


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
    if to.binder or not is_allowed:
        return None if to.listener == NOBODY else _explain(caller, allowed, to, also_refused)
    is_audited = caller.restriction is not None and caller.restriction.audit
    advice = _proxy_advice(caller, to)
    caller = caller._replace(restriction=None, proxies=NO_PROXIES)  # host ports are a list of their own
    is_by_gateway = caller.egress == "gateway"
    decision = _NOT_BY_GATEWAY if is_by_gateway else route_address(caller, Lookup(to.address, to.port, TCP), access)
    if is_audited and advice and isinstance(decision, Direct):  # so that the learned list gets a warning
        decision = replace(decision, unenforced=Deny(f"{NOT_LISTED}: {advice}", OUTSIDE, outside=True))
    # A client that waits for a server of its own expects a refusal, and not EACCES.
    return None if isinstance(decision, Deny) and to.listener == NOBODY else HostRoute(decision)


def _explain(caller: Caller, allowed: HostPorts, to: MachinePort, also_refused: Iterable[int]) -> HostRoute:
    """Return the refusal of a port at which the machine listens."""
    is_copy = bool(app_tags.file_digests(caller.identity.tags))
    tags = caller.identity.tags
    # For a port that may change, the advice would be to open all ports.
    is_others = app_tags.may_be_another_copys(tags, to.port if to.port < FIRST_EPHEMERAL_PORT else None)
    if to.binder:
        reason = f"{to.binder} has bound that port, so this machine's own server does not replace it"
        if is_copy and not is_others:
            flag = host_ports.show(host_ports.union(() if allowed == host_ports.ALL else allowed, [to.port]))
            reason += f" (for that: `appswitch app down`, then `appswitch app up --host-ports {flag}`)"
        return HostRoute(Refuse(reason), is_notable=host_ports.includes(allowed, to.port))
    if advice := _proxy_advice(caller, to):
        return HostRoute(Refuse(f"this machine listens there, but {advice}"), is_notable=is_copy)
    if is_others:
        return HostRoute(Refuse(_MAY_BE_MAIN_FOLDERS), is_notable=True)
    advisable = (port for port in (*also_refused, to.port) if not app_tags.may_be_another_copys(tags, port))
    fixed_ports = host_ports.union(allowed, (port for port in advisable if port < FIRST_EPHEMERAL_PORT))
    remedy = _remedy(caller, fixed_ports, to.port, is_copy=is_copy)
    reason = f"this machine listens there, but {'the copy' if is_copy else 'the program'} has a localhost of its own"
    return HostRoute(Refuse(f"{reason}: to reach the machine's, {remedy}"), is_notable=is_copy)


def _remedy(caller: Caller, fixed_ports: HostPorts, port: int, *, is_copy: bool) -> str:
    """Say how to reach a port of the machine. An ephemeral one, such as a debugger's, differs at the next start.

    A caller with a sandbox or an allow list is never told to open every port, which would undo its confinement.
    """

    def flag(ports_of_copy: str, port_of_run: str) -> str:
        if is_copy:
            return f"use `appswitch app up --host-ports {ports_of_copy}`"
        return f"add --host-port {port_of_run} to `run`"

    if port < FIRST_EPHEMERAL_PORT:
        return flag(host_ports.show(fixed_ports), str(port))
    changing = "whose port may change with each start"
    if caller.is_sandboxed or caller.restriction is not None:
        ports = ",".join([*map(str, fixed_ports), "PORT"])
        return f"{changing}, give that server a fixed PORT, and {flag(ports, 'PORT')}"
    return f"{changing}, {flag('all', 'all')}"


def _proxy_advice(caller: Caller, to: MachinePort) -> str | None:
    """Return what to do instead if the port is that of a proxy, which would defeat the caller's allow list."""
    return (
        None if caller.restriction is None else proxy_warnings.for_destination(caller.proxies, to.address, to.port, ())
    )


def for_early_check(route: HostRoute, allowed: HostPorts) -> HostRoute:
    """Return the route for the health command of a program that does not listen yet.

    Such a command usually waits for the program's own port, so the machine's server must not make it pass.
    """
    if allowed == host_ports.ALL and isinstance(route.decision, Direct):
        return HostRoute(Refuse("a health check waits for its own program: list the host ports instead of all"))
    return HostRoute(route.decision)


def refusal_notice(to: MachinePort, refusal: Refuse) -> str:
    host = "localhost" if unpack(to.address) in ("127.0.0.1", "::1") else unpack(to.address)
    return f"a connection to {host}:{to.port} was refused: {refusal.reason}"


def takeover_warning(port: int, client: str, binder: str) -> str:
    """Return the warning for a port that `binder` has bound after `client` had connected to the machine's."""
    return (
        f"warning: {client} connected to this machine's localhost:{port} before {binder} bound that port, so it may "
        f"have used the wrong server. New connections go to {binder}. Start that first, or leave {port} out of "
        "the host ports"
    )
