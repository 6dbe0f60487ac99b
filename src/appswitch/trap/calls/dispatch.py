"""Takes every TCP connect of a program through the same steps, and passes it to a transport. Start at `dispatch`.

A connect has one of two forms. An `Attempt` is a trapped call, during which the worker can replace the caller's socket.
One that must wait is *detached*: it continues as a `DetachedConnect`, while the program has a socket in SYN_SENT. The
connects that the kernel generator leaves to the worker are detached from the start.

`model.routing.route` makes the decisions. A `Reach` leads to a service's instances, and a `GoOutside` to an address
outside AppSwitch. A `DirectFirst` is a `Reach` between pods, and a `Translate` has the endpoints of a Kubernetes
ClusterIP. A `Choice` is an address and a port with their decision.
"""

import errno
from dataclasses import replace
from enum import Enum, auto
from functools import partial
from socket import IPPROTO_TCP
from typing import NoReturn

from appswitch.linux.process import procfs
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_link_local6, is_loopback
from appswitch.model.options import forwarder_tags
from appswitch.model.routing import cluster_ip
from appswitch.model.routing.cluster_ip import Address, Choice, Translate
from appswitch.model.routing.own_network import Way
from appswitch.model.routing.resolve import resolve, vip_and_destination
from appswitch.model.routing.results import (
    ByEngine,
    ByGateway,
    ByProxy,
    Decision,
    Deny,
    DirectFirst,
    GoOutside,
    Reach,
    Refuse,
    with_rule,
)
from appswitch.model.telemetry.flow import LED_TO_ITSELF, NO_LISTENER, Flow
from appswitch.trap.calls import dns_connects, host_loopback, instances, restricting_options, unknown_port
from appswitch.trap.program import Failure
from appswitch.trap.transports import detached_egress, egress, own_tunnel, pod_network, tcp
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect, detach
from appswitch.trap.transports.detached import DetachedConnect
from appswitch.trap.transports.gateway import GatewayConnect
lazy from appswitch.trap.calls import faults
lazy from appswitch.trap.transports.proxy import ProxyConnect


class ConnectStage(Enum):
    """What a connect has behind it. A step that makes it wait applies only once."""

    #: It has just begun, or the fault that suspended it has ended. Another fault may take it then.
    NEW = auto()
    #: An earlier worker has begun it. A fault may still be suspending it, which is no new hit.
    RECOVERED = auto()
    #: It has waited out a fault's delay, or has passed the faults and then waited for a full accept queue.
    DELAYED = auto()
    #: It is past the faults, and the other hosts have been asked for its port.
    ASKED = auto()


def dispatch(connect: Connect, destination: bytes, port: int, stage: ConnectStage = ConnectStage.NEW) -> None:
    """Start a connect to the address that the program gave, or make it wait. Raises Failure or OSError if it fails.

    A connect that has waited returns to the top through `resume`, because the table may have changed meanwhile. The C
    core runs steps 3, 7 and 8 for common connects, and leaves to this function any that another step may apply to.

    Both forms of a connect reach the same server, or get the same error. Only these differences remain:

    - A detached connect gets a TCP socket of the host, never a Unix socket, and its source port is chosen before its
      route.
    - Under the kernel generator, connect() has already succeeded (`is_established`), so an error arrives as a reset,
      and it is the connection that waits for a full accept queue. Such a program has neither URLs (step 5) nor
      listeners outside the table.
    - After a worker's restart, the user who called connect() is unknown. A connect is then refused if a container's
      firewall rules would have to judge it.
    """
    worker = connect.worker
    program = connect.program

    # 1. A link-local address that the program has added itself leads only to its own listeners.
    choice = _to_own_interface(connect, destination, port) if is_link_local6(destination) else None
    if choice is not None:
        _connect(connect, (destination, port), choice, ConnectStage.ASKED)
        return

    # 2. DNS goes to the relay if it is for one of the program's resolvers.
    if port == DNS_PORT and dns_connects.is_for_relay(worker, program, destination):
        _to_resolver(connect, destination)
        return

    # 3. Decide by the table, the policy and the allow list. Nothing is executed yet, not even a denial.
    decision = worker.decide(program, destination, port)
    if isinstance(connect, Attempt):
        restricting_options.check_connect(connect, decision)

    # 4. An injected fault may refuse the connect, or suspend it. It takes none that is denied.
    if _is_suspended_by_fault(connect, destination, port, stage):
        return

    # A forwarder's connect to the machine's localhost skips the next steps, which look for programs.
    if isinstance(decision, Refuse) and forwarder_tags.means_machine(program.identity, destination):
        _start(connect, destination, port, decision)
        return

    # 5. A connect to localhost may be for `NAME.localhost`. Its request chooses the server, and is judged then.
    if is_loopback(destination) and _is_retained_for_url(connect, destination, port, decision):
        return

    # 6. If programs on other hosts have the address, one may have a listener that is too new for the table.
    if not isinstance(decision, Reach) and _asks_other_hosts(connect, (destination, port), decision, stage):
        return

    # 7. A ClusterIP becomes a list of endpoints, each with a decision of its own. Denied ones are skipped.
    if isinstance(decision, Translate):
        choice = _first_endpoint(connect, (destination, port), decision)
    else:
        choice = Choice(destination, port, decision)

    # 8. Execute the decision. The program's own routes and firewall rules may change the way to the outside.
    _connect(connect, (destination, port), choice, stage)


def resume(connect: DetachedConnect, destination: bytes, port: int, stage: ConnectStage = ConnectStage.NEW) -> None:
    """Call `dispatch` outside of a trapped call, and report a failure through the connect."""
    try:
        dispatch(connect, destination, port, stage)
    except Failure as failure:
        connect.fail(failure.errno)
    except OSError as error:
        connect.fail(errno.ENOBUFS)
        if not connect.worker.handle_fd_shortage(error):
            raise


def reroute(connect: DetachedConnect) -> None:
    """Resume a connect that has waited for a full accept queue."""
    resume(connect, *connect.end.peer, ConnectStage.DELAYED)


# executing a decision ------------------------------------------------------------------------------------


def _connect(connect: Connect, given: Address, choice: Choice, stage: ConnectStage) -> None:
    if code := _start(connect, *choice):
        fail_over(connect, given, choice, code, stage)


def _start(connect: Connect, address: bytes, port: int, decision: Decision) -> int:
    """Pass the connect to the decision's transport. Return 0, or the errno if a service's instances fail at once."""
    connect.worker.flows.audit_decision(decision, connect.program.number, (address, port))
    if connect.delay_rule:
        decision = with_rule(decision, connect.delay_rule)
    if isinstance(decision, GoOutside) and (way := own_tunnel.way_for(connect, address, port)) is not Way.SWITCH:
        if way is Way.TUNNEL:
            own_tunnel.connect(connect, address, port, connect.flow(address, port).decided(decision))
            return 0
        if isinstance(way, Refuse):
            _reject(connect, address, port, way)
        if not isinstance(decision, ByEngine):  # a pod's address is also that of its containers under runc
            decision = _among_own_listeners(connect, address, port)
    match decision:
        case Reach():
            return _to_service(connect, address, port, decision)
        case ByGateway():
            flow = connect.flow(address, port).decided(decision)
            GatewayConnect(_detach_for_tunnel(connect, address, port), decision, flow).start()
        case ByProxy():
            flow = connect.flow(address, port).decided(decision)
            ProxyConnect(_detach_for_tunnel(connect, address, port), decision, flow).start()
        case GoOutside():
            if isinstance(connect, DetachedConnect):
                connect.mark_as_outside()
            _to_outside(connect, address, port, connect.flow(address, port).decided(decision))
        case Refuse(error=errno.ECONNREFUSED, cluster_ip="") if not connect.is_established:
            _to_unlisted_listener(connect, address, port, decision)
        case Refuse() | Deny():
            _reject(connect, address, port, decision)
    return 0


def fail_over(
    connect: Connect, given: Address, failed: Choice, code: int, stage: ConnectStage = ConnectStage.NEW
) -> None:
    """Continue a connect to the address `given`, after all instances of a choice have failed with this errno.

    This covers immediate failures. If a handshake with another host fails later, its transport tries the next endpoint.
    """
    while (choice := next(connect.next_endpoints, None)) is not None:
        if not (code := _start(connect, *choice)):
            return
        failed = choice
    if code != errno.ECONNREFUSED:
        raise Failure(code)
    _, port, reach = failed
    assert isinstance(reach, Reach)
    current = connect.worker.decide(connect.program, reach.destination, port)
    # A listener that has just closed may have hidden a less specific one of the same program.
    if isinstance(current, Reach) and not set(current.instances) <= set(reach.instances):
        _connect(connect, given, Choice(reach.destination, port, current), stage)
    elif not _asks_other_hosts(connect, given, current, stage):
        _reject(connect, reach.destination, port, Refuse(NO_LISTENER, service=reach.instances[0].label))


def _to_service(connect: Connect, address: bytes, port: int, reach: Reach) -> int:
    """Order the instances by the service's balancing method, and try them. Return 0, or the last one's errno."""
    worker = connect.worker
    ordered = reach.instances
    if len(ordered) > 1:
        ordered = worker.balancer.order(reach, connect.program)
        worker.balancer.count(ordered)
    if reach.is_redirected:
        _keep_peer(connect, (address, port))
    if not (isinstance(reach, DirectFirst) and ordered[0].remote):
        return instances.connect(connect, reach, ordered, port, reroute)
    # A pod on another node can also be reached over the pod network.
    if worker.blocked_hosts.should_try(ordered[0].host):
        pod_network.connect(connect, reach, ordered, port)
    else:
        _keep_peer(connect, (reach.destination, port))
        pod, by_engine = pod_network.route_to(reach, ordered[0])
        _to_outside(connect, pod, port, connect.flow(pod, port).decided(by_engine))
    return 0


def _keep_peer(connect: Connect, given: Address) -> None:
    """Let the program see the address that it gave as its peer. A detached connect has recorded that already."""
    if isinstance(connect, Attempt) and connect.cluster_ip is None:
        connect.cluster_ip = given


def _to_outside(connect: Connect, address: bytes, port: int, flow: Flow) -> None:
    if isinstance(connect, Attempt):
        egress.connect(connect, address, port, flow)
    else:
        detached_egress.dial(connect, address, port, flow)


def _detach_for_tunnel(connect: Connect, address: bytes, port: int) -> DetachedConnect:
    """Detach a connect through a gateway or a proxy. Those are asked for its peer, which cannot stay a ClusterIP."""
    if isinstance(connect, Attempt):
        connect.cluster_ip = None
    detached = detach(connect, address, port)
    detached.end.peer = address, port
    detached.mark_as_outside()
    return detached


def _to_unlisted_listener(connect: Connect, address: bytes, port: int, refusal: Refuse) -> None:
    """Refuse, unless localhost has a listener that is not in the table: an unmanaged container's, or the machine's."""
    if connect.program.network.has_loopback_listener(address, port):
        _to_outside(connect, address, port, connect.flow(address, port)._replace(transport="egress"))
    elif (rejection := host_loopback.connect(connect, address, port, refusal)) is not None:
        _reject(connect, address, port, rejection)


def _reject(connect: Connect, address: bytes, port: int, decision: Deny | Refuse) -> NoReturn:
    if isinstance(decision, Refuse) and decision.reason == NO_LISTENER and _is_led_to_itself(connect, address, port):
        decision = replace(decision, reason=LED_TO_ITSELF)
    flow = connect.flow(address, port)
    connect.worker.flows.rejected(connect.program.identity, decision, (address, port), flow, connect.started_at)
    _fail(connect, address, decision.error)


def _is_led_to_itself(connect: Connect, address: bytes, port: int) -> bool:
    """Return whether a client has called the address that the host's name has for it, at another program's port."""
    program = connect.program
    if address != program.identity.vip or program.container is not None:
        return False
    serving = connect.worker.table.vips_serving(port, IPPROTO_TCP)
    return bool(serving) and address not in serving


def _fail(connect: Connect, address: bytes, code: int) -> NoReturn:
    if code == errno.ECONNREFUSED and isinstance(connect, Attempt):
        connect.refuse(address)
    raise Failure(code)


# the steps before that -----------------------------------------------------------------------------------


def _to_resolver(connect: Connect, destination: bytes) -> None:
    """Connect to the relay, unless the program's own routes or firewall rules concern this DNS server."""
    way = own_tunnel.way_for(connect, destination, DNS_PORT)
    if isinstance(way, Refuse):
        _reject(connect, destination, DNS_PORT, way)
    if way is Way.TUNNEL:
        own_tunnel.connect(connect, destination, DNS_PORT, connect.flow(destination, DNS_PORT))
    else:
        dns_connects.to_relay(connect, destination)


def _among_own_listeners(connect: Connect, destination: bytes, port: int) -> Decision:
    """Decide a connect to an address that the program has given itself."""
    program, table = connect.program, connect.worker.table
    rows = [row for row in table.services(program.number, IPPROTO_TCP) if row.port == port]
    return resolve(program.identity, destination, port, rows, table.policy.access(), is_own=True)


def _to_own_interface(connect: Connect, destination: bytes, port: int) -> Choice | None:
    """Decide a connect to a link-local address, if the program has added it. Such a connect never waits."""
    program = connect.program
    if vip_and_destination(program.identity, destination)[0] == program.identity.vip:
        return None
    if not (isinstance(connect, Attempt) and procfs.has_ipv6_address(connect.thread, destination, connect.scope)):
        return None
    return Choice(destination, port, _among_own_listeners(connect, destination, port))


def _is_suspended_by_fault(connect: Connect, destination: bytes, port: int, stage: ConnectStage) -> bool:
    """Suspend the connect and return True if a fault delays it or lets it hang. Raises Failure if one refuses it."""
    worker = connect.worker
    is_new = stage is ConnectStage.NEW
    if is_new and not worker.decisions.may_meet_fault(connect.program, destination, port):
        return False
    if stage in (ConnectStage.DELAYED, ConnectStage.ASKED) or not worker.table.has_faults():
        return False

    fault = faults.take(connect, destination, port) if is_new else faults.suspending(connect, destination, port)
    if fault is None:
        return False
    if not fault.suspends:
        if isinstance(connect, Attempt):
            connect.program.interruptions.on_injected_refusal(connect.call, connect.cookie)
            connect.program.failed_calls.follow(connect.call.tid)
        _fail(connect, destination, errno.ECONNREFUSED)
    detached = detach(connect, destination, port)
    again = partial(resume, detached, destination, port)
    faults.suspend(detached, fault, after_delay=partial(again, ConnectStage.DELAYED), after_fault=again)
    return True


def _is_retained_for_url(connect: Connect, destination: bytes, port: int, own: Decision | Translate) -> bool:
    """Complete the connect without a server and return True, if it may be for a URL. `own` is its route otherwise.

    While the program's own server has a full queue, the connect waits instead, as one to plain `localhost` must.
    """
    worker = connect.worker
    program = connect.program
    urls = worker.decisions.localhost_urls
    if urls is None or connect.is_established or not urls.must_retain(program, connect.thread, destination, port, own):
        return False
    own = worker.decide(program, destination, port)  # closed listeners have been removed
    if isinstance(own, Reach) and instances.wait_while_full(connect, own, port, reroute):
        return True
    likely = own.instances[0] if isinstance(own, Reach) else None
    retain = partial(urls.retain, program, connect.delay_rule, has_waited=isinstance(connect, DetachedConnect))
    tcp.connect_undecided(connect, destination, port, likely, retain)
    return True


def _asks_other_hosts(connect: Connect, given: Address, decision: Decision | Translate, stage: ConnectStage) -> bool:
    """Make the connect wait and return True, if a program on another host may just have opened the port."""
    program = connect.program
    if stage is ConnectStage.ASKED:
        return False
    asked = unknown_port.address_to_ask(connect.worker, program, *given, decision)
    if asked is None or program.network.has_loopback_listener(*given):
        return False
    detached = detach(connect, *given, server=asked)
    unknown_port.wait(detached, asked, partial(resume, detached, *given, ConnectStage.ASKED))
    return True


def _first_endpoint(connect: Connect, given: Address, translate: Translate) -> Choice:
    """Return a random endpoint of a ClusterIP, and keep the others for a failover."""
    first = cluster_ip.first_index(translate.service, connect.cookie)
    decide = partial(connect.worker.decide, connect.program)
    _keep_peer(connect, given)
    connect.next_endpoints = cluster_ip.choices(translate, given, first, decide)
    return next(connect.next_endpoints)
