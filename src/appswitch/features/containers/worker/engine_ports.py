"""Decides where a container's listener is opened in its *engine namespace*, and which clients it admits there.

An engine namespace is the network namespace that the container engine (Docker, Kubernetes) made, as the service table
records it. A `row` describes one listener of the container: `bound` is the address that it gave to bind(), `vip` its
virtual IP.
"""

import _socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from appswitch.linux.process import credentials
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import LOOPBACK4, OWN_LINK, is_any, is_loopback, is_v4, pack, unpack
from appswitch.model.containers import detours
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.options.exposure import ANY4, ANY6, PublishedSocket, server_address
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.rules import DENY
from appswitch.model.service import TCP, Service
from appswitch.model.states import DOWN
from appswitch.trap.worker import Worker

_LOOPBACK = {ANY4: "127.0.0.1", ANY6: "::1"}


def addresses_to_bind(container: Container, own: EngineNamespace | None, row: Service) -> list[PublishedSocket]:
    """Return the addresses to bind in the engine's namespace for a listener.

    Loopback there is included, because `kubectl port-forward` and containers under runc use it. A pod's port is bound
    even if it is closed to clients, for the kubelet's probes. So is a port that containers reach by a detour.
    """
    if row.state == DOWN or row.bound == OWN_LINK:  # that link-local address is on our device, not the engine's
        return []
    is_open = container.is_port_open(row.port, "tcp", row.tags) or container.in_pod or bool(own and own.open_to_members)
    if is_loopback(row.bound):
        addresses = [unpack(row.bound)]
    elif not is_any(row.bound) and row.bound != row.vip:
        addresses = [unpack(row.bound)] if is_open else []
    else:  # the wildcard or the virtual IP
        addresses = [ANY4, ANY6] if row.dual and is_any(row.bound) else [ANY4 if is_v4(row.bound) else ANY6]
        if not is_open:
            addresses = [_LOOPBACK[address] for address in addresses] if is_any(row.bound) else []
    return [PublishedSocket(address, row.port, row.port) for address in addresses]


def admit(
    worker: Worker, container: Container, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]
) -> list[Service]:
    """Return the instances that this client may reach. A client at a container's address has its identity."""
    address = client[0]
    engine_namespaces = worker.table.engine_namespaces
    own = engine_namespaces.of(container)
    engine_namespace = None if is_loopback(address) else engine_namespaces.at(address, own)
    party = outsider(address) if engine_namespace is None else engine_namespace.party(worker.table.policy.access())
    if (
        container.in_pod
        and engine_namespace is None
        and _falls_to_deny(worker, party, rows[0])
        and _is_hosts_root(sock, client)
    ):
        # The kubelet shares its address with forwarded clients, so no rule could single it out.
        party = outsider(LOOPBACK4)
    if own is not None and own.detour == detours.UNCOPIED_RULES:
        worker.flows.deny_at(party, rows[0], detours.EXPLANATIONS[own.detour])
        return []
    is_open = container.is_port_open(rows[0].port, "tcp", rows[0].tags) or detours.comes_by_detour(
        engine_namespace, own
    )
    if is_open or is_loopback(address) or _is_hosts_root(sock, client):
        return worker.flows.admit(party, rows)
    worker.flows.deny_at(party, rows[0], f"port {rows[0].port} is not among its appswitch.ports")
    return []


def accept_as_server(worker: Worker, number: int, port: int, accept: Callable[[], Any]) -> Any:
    """Call `accept` as the user who serves a container's port, since firewall rules may match its replies by owner."""
    for row in worker.table.services(number, TCP):
        if row.port == port and (listener := worker.listeners.get(row.cookie)) is not None:
            for thread in (*listener.waiting, *listener.accepted_by, listener.holder[0]):
                try:
                    user = credentials.of_thread(thread)
                except OSError:  # it has exited
                    continue
                return credentials.call_as(user, accept)
    return accept()


def _falls_to_deny(worker: Worker, client: Party, row: Service) -> bool:
    """Return whether no rule matches, and the policy's default is to deny."""
    access = worker.table.policy.access()
    policy = access.policy
    return (
        policy is not None
        and policy.default == DENY
        and policy.rules.first(client, access.party(row), row.port, row.proto) is None
    )


def _is_hosts_root(sock: _socket.socket, client: tuple[bytes, int]) -> bool:
    """Return whether root connected from this host, as the kubelet does. A forwarded client has no socket here."""
    with suppress(OSError):
        address, port = sock.getsockname()[:2]
        return sock_diag.tcp_owner(client, (pack(address), port)) == 0
    return False


def local_address(container: Container, row: Service, sock: _socket.socket, client: bytes) -> bytes:
    """Return the address that the server sees as its own: with `engine_first`, the one that the engine assigned."""
    if (container.engine_first and row.bound != row.vip) or is_loopback(client):
        with suppress(OSError, ValueError):
            return pack(sock.getsockname()[0])
    return server_address(row, client)
