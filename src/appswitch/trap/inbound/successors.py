"""Passes a connection whose listener has closed to a *successor*: another listener of this host for the same service.

The successor gets it only if the client could have connected to it directly. A `row` is a listener's entry in the
service table, and a `Party` is a client as the policy sees it.

An outside client reaches only a program that publishes the port wherever the old one did. Under the kernel generator
the client's tags are unknown, so the policy must be unable to tell the successor from the closed listener.
"""

import _socket

from appswitch.linux.sockets.tcp import reset
from appswitch.model.address import is_loopback
from appswitch.model.policy.party import Party, outsider
from appswitch.model.routing import successors
from appswitch.model.service import TCP, Service
from appswitch.peer.handoff import ConnectionAddresses
from appswitch.table.connections.ends import INGRESS
from appswitch.table.telemetry.outcomes import named
from appswitch.trap.inbound.ingress_delivery import deliver_to
from appswitch.trap.options import ProgramOptions
from appswitch.trap.sockets import Listener
from appswitch.trap.transports.local_failover import offer
from appswitch.trap.worker import Worker


def pass_on(
    worker: Worker, closed: Listener, sock: _socket.socket, addresses: ConnectionAddresses, client: Party | None = None
) -> Service | None:
    """Deliver a connection to a successor, or reset it, and return None. Either closes `sock`.

    If their queues are full, leave it open and return the successor to wait for. Without `client`, all that is known
    is that the closed listener admitted it.
    """
    if client is None and addresses.kind == INGRESS:
        client = outsider(addresses.client)
    rows = successors.successors(closed.row, worker.table.lookup(closed.row.vip, closed.row.port)[0])
    rows = _allowed(
        worker, closed.row, [row for row in rows if _is_reachable(worker, closed, row, addresses)], addresses, client
    )
    taken, full, _ = offer(worker, rows, lambda row: deliver_to(worker, row, sock, addresses))
    if taken is not None:
        sock.close()
    elif full:
        return full[0]
    else:
        worker.listeners.real_ports.lingering.close_unneeded()  # first, so that a client that retries is refused
        reset(sock)
    return None


def _is_reachable(worker: Worker, closed: Listener, row: Service, addresses: ConnectionAddresses) -> bool:
    """Return whether the way by which the connection came also leads to `row`."""
    outside, engine_namespaces = addresses.kind == INGRESS, worker.table.engine_namespaces
    if not successors.takes_addresses(row, closed.row, addresses.client, addresses.server, outside=outside):
        return False
    if row.program == closed.program:
        return True
    if is_loopback(addresses.server) and any(
        namespace.private and engine_namespaces.owns(namespace, row) for namespace in engine_namespaces.under(row.vip)
    ):
        return False
    if not outside:
        return True
    record = worker.table.program(row.program)
    if record is None or closed.host_ports is None:
        return False
    return closed.host_ports <= ProgramOptions.from_message(record["options"]).host_ports(row.port)


def _allowed(
    worker: Worker, closed: Service, rows: list[Service], addresses: ConnectionAddresses, client: Party | None
) -> list[Service]:
    """Return the rows to which policy admits the client. Record a denial if it admits it to none."""
    access = worker.table.policy.access()
    if client is None:
        return [row for row in rows if access.admits_clients_of(access.party(closed), access.party(row), row.port, TCP)]
    verdicts = [(row, access.verdict(client, access.party(row), row.port, TCP)) for row in rows]
    for row, verdict in verdicts:
        worker.flows.audit(verdict, client, 0, row.label, (addresses.server, addresses.server_port))
    allowed = [row for row, verdict in verdicts if verdict.allowed]
    if rows and not allowed:
        row, verdict = verdicts[0]
        worker.flows.deny_at(named(client, addresses.client), row, verdict.rule)
    return allowed
