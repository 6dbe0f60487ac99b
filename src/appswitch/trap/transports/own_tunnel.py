"""Connects to an outside address through a device that the program has added itself, such as that of its VPN.

The caller's own socket is connected in its own namespace, so its routes, firewall rules and options apply as they do
natively. The tunnel's outer packets pass the switch like any others. `model/routing/own_network.py` chooses the way.
"""

import errno
import os
import socket
from socket import IPPROTO_TCP, SOL_SOCKET

from appswitch.linux.firewall import tcp_rules
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network.route_lookup import RouteQuery
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import SO_BINDTOIFINDEX
from appswitch.model.address import MAPPED, is_any, is_loopback, is_v4
from appswitch.model.routing import own_network
from appswitch.model.routing.own_network import OWN_RULES, Way
from appswitch.model.routing.results import Refuse
from appswitch.model.telemetry.flow import Flow
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import TCP
from appswitch.trap.program import Failure
from appswitch.trap.sockets import name_of
from appswitch.trap.transports import detached_egress, egress
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect, detach

_REFUSED = (
    "this program has added firewall rules or IPsec policies that the switch cannot apply, so its TCP connections to "
    "the outside and to DNS servers are refused if those might match, unless a device of its own carries them: accept "
    "such a destination first by its address, or remove the rules and use --egress-allow or a policy instead"
)


def way_for(connect: Connect, destination: bytes, port: int) -> Way | Refuse:
    """Return the way to an outside address, and tell the user of a refusal for firewall rules. Raises OSError."""
    worker, program = connect.worker, connect.program
    added = worker.own_networks.additions(program)
    if not (added.routed or added.chains) or is_loopback(destination) or is_any(destination):
        return Way.SWITCH
    query = _query(connect, destination, port)
    route = worker.own_networks.route(program, query) if query.family in added.routed else None
    own_port = connect.bound_port if isinstance(connect, Attempt) else 0
    is_filtered = tcp_rules.may_act(
        added.chains, tcp_rules.OutgoingConnection(destination.removeprefix(MAPPED), port, own_port)
    )
    way = own_network.choose(route, added.devices, is_filtered=is_filtered)
    if way is Way.TUNNEL and not _has_own_socket(connect) and (is_filtered or program.network.is_filtered()):
        way = OWN_RULES  # they would see a socket of the switch
    if way is OWN_RULES:
        worker.notices.send_once(program, _REFUSED)
    return way


def connect(connect: Connect, destination: bytes, port: int, flow: Flow) -> None:
    """Connect in the program's namespace. Raises Failure or OSError."""
    flow = flow._replace(transport="egress")
    if isinstance(connect, Attempt) and _has_own_socket(connect):
        _connect_own_socket(connect, destination, port, flow)
        return
    detached = detach(connect, destination, port)
    detached.mark_as_outside()
    beside = detached.program.diag.fileno()
    detached_egress.dial(
        detached, destination, port, flow, create=lambda family: other_namespace.socket_beside(beside, family)
    )


def _has_own_socket(connect: Connect) -> bool:
    """Return whether the program still has the socket that it has created, and waits in connect()."""
    return isinstance(connect, Attempt) and connect.program.owns(connect.sock)


def _query(connect: Connect, destination: bytes, port: int) -> RouteQuery:
    query = RouteQuery(destination.removeprefix(MAPPED), IPPROTO_TCP, port)
    if not (isinstance(connect, Attempt) and _has_own_socket(connect)):
        return query
    sock, bound = connect.sock, connect.bound_address
    return query._replace(
        source=b"" if is_any(bound) or is_v4(bound) != is_v4(destination) else bound.removeprefix(MAPPED),
        device=connect.scope or sock.getsockopt(SOL_SOCKET, SO_BINDTOIFINDEX),
        mark=sock.getsockopt(SOL_SOCKET, socket.SO_MARK) & 0xFFFFFFFF,
        uid=os.fstat(sock.fileno()).st_uid,
    )


def _connect_own_socket(attempt: Attempt, destination: bytes, port: int, flow: Flow) -> None:
    worker, program, fd = attempt.worker, attempt.program, attempt.sock.fileno()
    address = sockaddr.encode(attempt.family, destination, port, attempt.scope)
    is_blocking = os.get_blocking(fd)
    os.set_blocking(fd, False)
    try:
        code = attempt.connect_native(address)
        if code == errno.ECONNABORTED and is_blocking:  # `wait_established` has already reported that failure
            code = attempt.connect_native(address)
    finally:
        os.set_blocking(fd, is_blocking)
    must_wait = is_blocking and code == errno.EINPROGRESS
    if not must_wait:
        attempt.record(flow.ended(code))
    if code not in (0, errno.EINPROGRESS):
        raise Failure(code)
    addresses = ConnectionAddresses(TCP, *name_of(attempt.sock), destination, port)
    attempt.register_end(attempt.cookie, TCP, addresses, {}, in_progress=False)
    worker.ends.mark_as_outside(attempt.cookie)
    worker.counters.add("egress")
    if must_wait:
        egress.wait_established(
            worker, program, attempt.call, os.dup(fd), lambda code: attempt.record(flow.ended(code))
        )
    else:
        program.answer(attempt.call, code)
