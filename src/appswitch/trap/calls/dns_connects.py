"""Passes a program's TCP connections for DNS to the relay, which answers them as it does queries over UDP."""

import _socket
import errno
import json
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager
from socket import AF_UNIX, SOL_SOCKET

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_loopback, pack, unpack
from appswitch.model.containers.container import DOCKER_DNS
from appswitch.model.routing.results import (
    ByEngine,
)
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import REMOTE, UNIX
from appswitch.trap import options
from appswitch.trap.calls.instances import connect_locally
from appswitch.trap.program import Failure, TrappedProgram
from appswitch.trap.transports import unix
from appswitch.trap.transports.attempt import Attempt
from appswitch.trap.transports.background import Connect
from appswitch.trap.worker import Worker

_DOCKER_DNS = pack(DOCKER_DNS)


def is_for_relay(worker: Worker, program: TrappedProgram, destination: bytes) -> bool:
    """Return whether the relay answers at port 53 of this address."""
    direct_dns, is_restricted = program.options.direct_dns, program.options.restricts_egress
    if not worker.dns_interception.applies(
        program.identity, program.container, destination, direct_dns=direct_dns, is_restricted=is_restricted
    ):
        return False
    return not (_is_own_dns_server(worker, program, destination) or _has_no_dns_server(worker, program, destination))


def to_relay(connect: Connect, destination: bytes) -> None:
    """Connect the program to the relay, which appears to be at the destination. Raises Failure."""
    with _delivery(connect.program, destination) as deliver:
        if isinstance(connect, Attempt):
            source = destination if is_loopback(destination) else connect.program.identity.source_for(destination)
            connect_locally(connect, options.AUTO, deliver, connect.note(UNIX, source, destination, DNS_PORT))
            return
        with connect.local_connection() as (theirs, complete):
            deliver(theirs.fileno(), ConnectionAddresses(REMOTE, *connect.end.local, *connect.end.peer))
            complete()


def _is_own_dns_server(worker: Worker, program: TrappedProgram, destination: bytes) -> bool:
    """Return whether this is a container's own DNS server. It may run one if it keeps its engine's resolvers."""
    container = program.container
    if container is None or not container.owns_port_53 or destination == _DOCKER_DNS:
        return False
    own = worker.table.engine_namespaces.of(container)  # has its addresses on the engine's networks
    return is_loopback(destination) or (own is not None and own.attachment(destination) is not None)


def _has_no_dns_server(worker: Worker, program: TrappedProgram, destination: bytes) -> bool:
    """Return whether a container asks a neighbour at which nothing listens, so that the connection must fail.

    A container with an allow list always gets the relay, because a server outside AppSwitch may share that address.
    """
    container = program.container
    if container is None or not container.has_engine_names or program.options.egress_allow:
        return False
    if unpack(destination) in container.resolvers:
        return False
    decision = worker.decide(program, destination, DNS_PORT)
    return isinstance(decision, ByEngine) and decision.no_listener


@contextmanager
def _delivery(program: TrappedProgram, destination: bytes) -> Iterator[unix.Deliver]:
    """Yield a function that passes the server's socket of a DNS connection to the relay. Raises Failure."""
    text = json.dumps({"program": program.number, "server": unpack(destination)}).encode()

    def deliver(server_fd: int, _: ConnectionAddresses) -> None:
        relay.sendmsg([text], [(SOL_SOCKET, socket.SCM_RIGHTS, server_fd.to_bytes(4, "little"))])

    with closing(_socket.socket(AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)) as relay:
        try:
            relay.connect("dns.sock")
        except OSError:
            raise Failure(errno.ECONNREFUSED) from None
        yield deliver
