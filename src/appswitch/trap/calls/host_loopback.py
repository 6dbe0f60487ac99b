"""Connects a program to the machine's localhost (`--host-port`), or explains why a connect to localhost is refused.

`model.routing.host_loopback` decides. The connect has found no listener at the program's own virtual IP.
"""

import _socket
import errno
from contextlib import suppress
from functools import partial

from appswitch.launch import check_runner
from appswitch.linux.sockets.tcp import has_failed
from appswitch.model.apps import app_tags
from appswitch.model.options import forwarder_tags
from appswitch.model.options.health import COMMAND
from appswitch.model.routing import host_loopback
from appswitch.model.routing.host_loopback import NOBODY, SWITCH, MachinePort
from appswitch.model.routing.results import Deny, Direct, Refuse
from appswitch.model.service import TCP
from appswitch.table.own_ports import BOUND, SERVED, USED
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports import detached_egress, egress
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect
from appswitch.trap.worker import Worker

#: The maximum number of refused ports that are explained to one program's user.
_MAX_NOTICES = 16


class _NotReached(Exception):
    """Raised before the program gets a socket whose connection has failed, or must not be used."""


def connect(client: Connect, destination: bytes, port: int, refusal: Refuse) -> Deny | Refuse | None:
    """Connect to the machine's port and return None, or else return why the caller must reject the connect."""
    route = _decide(client.worker, client.program, client.thread, destination, port, refusal)
    if isinstance(route, Deny | Refuse):
        return route
    to, decision = route
    may_use = partial(_may_use, client.worker, client.program, to, decision)
    flow = client.flow(to.address, to.port)._replace(service=None).decided(decision)
    if not isinstance(client, Attempt):
        detached_egress.dial(client, to.address, to.port, flow._replace(rule=client.delay_rule or flow.rule), may_use)
        return None

    def check(sock: _socket.socket, code: int) -> None:
        if code == errno.ECONNREFUSED or (code == errno.EINPROGRESS and to.listener == NOBODY and has_failed(sock)):
            raise _NotReached
        if not may_use():
            raise _NotReached

    try:
        egress.connect(client, to.address, to.port, flow, check)
    except _NotReached:
        return refusal
    return None


def _decide(
    worker: Worker, program: TrappedProgram, thread: int, destination: bytes, port: int, refusal: Refuse
) -> tuple[MachinePort, Direct] | Deny | Refuse:
    """Return the machine's port to connect to, or else the rejection, which is explained to the user if notable."""
    if program.container is not None or not (to := worker.machine_ports.lookup(program.identity, destination, port)):
        return refusal
    access = worker.table.policy.access()
    route = host_loopback.decide(program.caller, program.options.host_port, to, access, program.explained_ports)
    if route is None:
        return refusal
    if _is_early_check(worker, program, thread):
        route = host_loopback.for_early_check(route, program.options.host_port)
    decision = route.decision
    if isinstance(decision, Direct):
        return to, decision
    assert isinstance(decision, Deny | Refuse)
    is_new = port not in program.explained_ports and len(program.explained_ports) < _MAX_NOTICES
    if route.is_notable and is_new and isinstance(decision, Refuse):
        program.explained_ports.add(port)
        worker.notices.send(program, host_loopback.refusal_notice(to, decision))
    return decision


def _is_early_check(worker: Worker, program: TrappedProgram, thread: int) -> bool:
    """Return whether the caller belongs to the health command of a program that has no TCP listener."""
    if program.options.health is None or program.options.health.kind != COMMAND:
        return False
    return not worker.table.services(program.number, TCP) and (not thread or check_runner.is_descendant(thread))


def _may_use(worker: Worker, program: TrappedProgram, to: MachinePort, decision: Direct) -> bool:
    """Look again, now that the handshake is over on loopback: a listener may have appeared since the decision."""
    try:
        if worker.machine_ports.listener(to.address, to.port) == SWITCH:
            return False
    except OSError:
        return False
    if not forwarder_tags.means_machine(program.identity, to.address) and not _note_use(worker, program, to.port):
        return False
    worker.flows.audit_decision(decision, program.number, (to.address, to.port))
    return True


def _note_use(worker: Worker, program: TrappedProgram, port: int) -> bool:
    """Record that the program uses the machine's port. Return False if a program of its virtual IP has bound it."""
    use = worker.table.own_ports.get(program.identity, port)
    if use is None:
        with suppress(OSError):  # only the warning depends on it
            use = worker.table.own_ports.add(program.identity, port, USED)
    return use is None or use.kind == USED


def note_bind(worker: Worker, program: TrappedProgram, port: int) -> None:
    """Keep a TCP port that is about to be bound from leading to the machine, and warn if it did. Raises OSError."""
    identity, own_ports = program.identity, worker.table.own_ports
    if (use := own_ports.get(identity, port)) is None:
        if not program.options.host_port and not app_tags.file_digests(identity.tags):
            return  # its listener is recorded, which saves most programs a write here
    elif use.kind != USED:
        return
    is_kernels_choice = (identity.vip, port) in worker.pending_binds.recent_ports  # it has looked for a free port
    earlier = own_ports.add(identity, port, SERVED if is_kernels_choice else BOUND)
    if earlier is not None and earlier.kind == USED:
        worker.notices.send(program, host_loopback.takeover_warning(port, earlier.label, identity.label))
