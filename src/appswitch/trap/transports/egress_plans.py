"""Prepares the connects to outside addresses that the C core repeats (native/core/transports/outside.c).

A *plan* has all that `egress.connect` derives from a routing decision. The core uses it for as long as that decision
is cached and the DNS names behind it are unchanged.
"""

import errno
import os
from functools import partial
from socket import AF_INET, AF_INET6

from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_link_local6, is_v4
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.cluster_ip import Translate
from appswitch.model.routing.results import ByEngine, Decision, Direct
from appswitch.model.telemetry.flow import ALLOWED
from appswitch.trap.decisions import EgressPlan
from appswitch.trap.other_hosts.handshakes import Handshake
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports import egress
from appswitch.trap.transports.attempt import flow_of
from appswitch.trap.worker import Worker

#: A plan that depends on the names of more addresses than this is prepared for each connect.
_MAX_NAME_DEPENDENCIES = 16


def prepare(worker: Worker, program: TrappedProgram, destination: bytes, port: int) -> EgressPlan | None:
    """Decide a connect, and return its plan, or None if Python must make it. The plan is cached if it can be."""
    decisions = worker.decisions
    entries = []

    def decide(address: bytes, port: int) -> Decision | Translate:
        decision = decisions.decide(program, address, port)
        entries.append((address, decisions.entry(program, address, port)))
        return decision

    decision = decide(destination, port)
    if decisions.may_meet_fault(program, destination, port) or _has_own_network(worker, program, destination):
        return None
    if isinstance(decision, Translate) and decision.by_kube_proxy:
        decision = next(cluster_ip.choices(decision, (destination, port), 0, decide)).decision
    if not isinstance(decision, Direct | ByEngine) or is_link_local6(destination):
        return None
    flow = flow_of(worker, program, destination, port).decided(decision)
    if flow.verdict != ALLOWED or program.network.is_filtered():
        return None  # each such connect needs an audit entry, or the container's current firewall rules
    _, first_entry = entries[0]
    plan = EgressPlan(
        entry=first_entry,
        names=tuple(entry.dependencies.names for _, entry in entries if entry.dependencies.names is not None),
        flow=flow,
        source=egress.shown_source(program, destination),
    )
    if len(plan.names) <= _MAX_NAME_DEPENDENCIES and not any(decisions.depends_on_routes(each) for each, _ in entries):
        decisions.keep_plan(program, destination, port, plan)
    return plan


def _has_own_network(worker: Worker, program: TrappedProgram, destination: bytes) -> bool:
    """Return whether routes or firewall rules that the program has added may concern an address."""
    try:
        added = worker.own_networks.additions(program)
    except OSError:
        return True
    return (AF_INET if is_v4(destination) else AF_INET6) in added.routed | added.filtered


def record(worker: Worker, plan: EgressPlan, started_at: int, code: int) -> None:
    """Record the flow of a connect that has ended with the errno `code`, or 0."""
    worker.flows.add(plan.flow.ended(code), started_at)


def wait(worker: Worker, program: TrappedProgram, call: Call, fd: int, plan: EgressPlan, started_at: int) -> None:
    """Park a blocking connect() that the core has started on the socket `fd`, which stays the caller's."""
    egress.wait_established(worker, program, call, os.dup(fd), partial(record, worker, plan, started_at))


def take_over(worker: Worker, handshake: Handshake, plan: EgressPlan) -> None:
    """Continue a blocking connect() that the core has parked. If the program has stopped waiting, only record that."""
    program = handshake.program
    waiter = handshake.waiter
    started_at = handshake.timestamp
    if waiter is None or not waiter.is_pending():
        record(worker, plan, started_at, errno.ETIMEDOUT)
        return
    wait_again = partial(wait, fd=handshake.fd, plan=plan, started_at=started_at)
    waiter.resume(partial(worker.handle, wait_again, program, handshake.call))
