"""Handles a connect() to a port that is not in the table, because a program on another host may just have opened it.

A server can send its client a port number (as FTP does) before its listener's *row* in the service table has reached
this host. So the other hosts that have the virtual IP are queried in the background. If one has a listener, the connect
waits for the row. In any case it is then routed again.
"""

import errno
from collections.abc import Callable

from appswitch.linux.events.timers import Timer
from appswitch.model.address import is_link_local6, is_loopback
from appswitch.model.routing.cluster_ip import Translate, found_service
from appswitch.model.routing.redirect import ToHost
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.results import ByGateway, ByProxy, Decision, Deny, DirectUnlessServed, Refuse
from appswitch.model.service import TCP
from appswitch.table import redirects
from appswitch.table.containers import name_visibility
from appswitch.table.own_ports import USED
from appswitch.trap.program import TrappedProgram
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.worker import Worker

#: Seconds to wait for the relay's answer. The relay gives up on silent hosts sooner, but it may be down itself.
ANSWER_TIMEOUT = 1.0
#: Seconds to wait for the row once a host has confirmed its listener.
ROW_TIMEOUT = 5.0


def address_to_ask(
    worker: Worker, program: TrappedProgram, destination: bytes, port: int, decision: Decision | Translate
) -> bytes | None:
    """Return the address that a new listener would see, or None if no other host can change the decision."""
    if worker.hosts.ring is None:
        return None
    table = worker.table
    is_denied_outside = isinstance(decision, Deny) and decision.outside
    if isinstance(decision, DirectUnlessServed | ByGateway | ByProxy) or is_denied_outside:
        if program.container is not None:  # it reaches a host's address over its engine's network
            return None
        host = redirects.find(table, program.identity, None, destination, port, TCP)
        return host.destination if isinstance(host, ToHost) else None
    if not isinstance(decision, Refuse) or decision.error != errno.ECONNREFUSED or decision.cluster_ip:
        return None
    instance = redirects.to_instance(table, destination)
    vip, address = vip_and_destination(program.identity, instance.destination if instance else destination)
    if not any(claim.host for claim in table.claims(vip)):
        return None
    if name_visibility.stays_on_host(table, program.identity, program.container, vip):
        return None
    if instance is None and vip == program.identity.vip and _stays_on_host(worker, program, address, port):
        return None
    return address


def _stays_on_host(worker: Worker, program: TrappedProgram, address: bytes, port: int) -> bool:
    """Return whether one of the program's own addresses leads to its container alone, or already to a host port."""
    if is_link_local6(address):
        return True
    if (container := program.container) is not None:
        return container.private and (container.exclusive or is_loopback(address))
    if not (program.options.host_port and is_loopback(address)):
        return False
    use = worker.table.own_ports.get(program.identity, port)
    return use is not None and use.kind == USED


def wait(connect: DetachedConnect, address: bytes, on_done: Callable[[], object]) -> None:
    """Call `on_done` when the table has the port at `address`, or when no host reports a listener there in time."""
    worker = connect.worker
    _, port = connect.end.peer
    waiting = True

    def stop() -> None:
        nonlocal waiting
        waiting = False
        timer.cancel()

    def finish() -> None:
        if waiting:
            stop()
            on_done()

    def check() -> bool:
        if waiting and found_service(worker.decide(connect.program, address, port)):
            finish()
        return waiting

    def on_answer(listens: bool) -> None:
        if not listens:
            finish()
        elif check():
            timer.start(ROW_TIMEOUT)
            worker.table_waiters.expect_change()

    timer = Timer(worker.events, finish)
    timer.start(ANSWER_TIMEOUT)
    connect.abort = stop
    worker.table_waiters.add(check)
    vip, _ = vip_and_destination(connect.program.identity, address)
    if vip == connect.program.identity.vip:
        worker.relay.ask(vip, port, on_answer, own_address=address)
    else:
        worker.relay.ask(address, port, on_answer)
