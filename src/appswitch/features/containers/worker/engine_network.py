"""Implements a container's `ProgramNetwork`: the network namespace that its engine has created.

No program runs in that *engine namespace*. The worker makes the container's outside connections from there. It also
opens the container's listeners there, and this module decides at which addresses, and which clients they admit.

A `row` describes one listener of the container: `bound` is the address that it gave to bind(), and `vip` its virtual
IP.
"""

import _socket
import errno
import os
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from appswitch.linux.firewall import firewall_copy
from appswitch.linux.isolation import other_namespace
from appswitch.linux.process import credentials
from appswitch.linux.sockets import ports, sock_diag
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import LOOPBACK4, OWN_LINK, is_any, is_loopback, is_v4, pack, unpack
from appswitch.model.containers import detours
from appswitch.model.containers.container import DOCKER_DNS, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.options.exposure import ANY4, ANY6, PublishedSocket, server_address
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.rules import DENY
from appswitch.model.service import TCP, Service
from appswitch.model.states import DOWN
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.trap.network import ProgramNetwork, namespaces_in_use
from appswitch.trap.program import Failure, TrappedProgram, namespace_of
from appswitch.trap.worker import Worker

_DOCKER_DNS = pack(DOCKER_DNS)

_LOOPBACK = {ANY4: "127.0.0.1", ANY6: "::1"}


class EngineNetwork(ProgramNetwork):
    """The handle of program `number` on its engine's network namespace."""

    diag: socket.socket
    is_engine_namespace = True

    def __init__(self, worker: Worker, number: int, container: Container, fd: int) -> None:
        """Take over `fd`, a socket in that namespace. It is shared, so this opens its own sock_diag socket instead."""
        try:
            with other_namespace.of_socket(fd):
                diag = sock_diag.open_socket()
                first_unprivileged_port = ports.first_unprivileged()
        finally:
            os.close(fd)
        super().__init__(diag, namespace_of(diag), first_unprivileged_port)
        self._worker = worker
        self._number = number
        self._container = container
        self._cached_record: tuple[int, EngineNamespace | None] = -1, None
        namespaces_in_use[self.cookie] += 1

    def close(self) -> None:
        self.diag.close()
        namespaces_in_use[self.cookie] -= 1
        if not namespaces_in_use[self.cookie]:
            del namespaces_in_use[self.cookie]

    @property
    def _program(self) -> TrappedProgram:
        return self._worker.programs[self._number]

    def _record(self) -> EngineNamespace | None:
        """Return the namespace's record, which is cached for one version of the table."""
        table = self._worker.table
        if self._cached_record[0] != (version := table.version()):
            self._cached_record = version, table.engine_namespaces.of(self._container)
        return self._cached_record[1]

    # connecting to the outside ----------------------------------------------------------------------

    def entered(self) -> AbstractContextManager[None]:
        return other_namespace.of_socket(self.diag.fileno())

    def is_filtered(self) -> bool:
        record = self._record()
        return record is not None and record.detour in detours.FILTERED

    def create_socket(
        self, family: int, owner: credentials.SocketOwner, caller: Callable[[], credentials.Credentials]
    ) -> _socket.socket:
        """Create the socket in the namespace. If rules there may match its owner, that is the calling thread's user."""
        if not self.is_filtered():
            with self.entered():
                return super().create_socket(family, owner, caller)
        self._update_rules()
        create = partial(_socket.socket, family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC, 0)
        with self.entered():
            return credentials.call_as(caller(), create)

    def _update_rules(self) -> None:
        """Apply the firewall rules that the container has just added, before the supervisor notices. Raises Failure."""
        state_dir = f"{self._worker.settings.run_dir}/state"
        try:
            firewall_copy.copy_rules(self._program.diag.fileno(), self.diag.fileno(), state_dir)
        except OSError:
            raise Failure(errno.EACCES) from None

    def tracks_original_destination(self, sock: _socket.socket) -> bool:
        return namespace_of(sock) == self.cookie

    def has_loopback_listener(self, destination: bytes, port: int) -> bool:
        """Return whether a container outside AppSwitch, but in the same pod, listens on this loopback port."""
        if not is_loopback(destination):
            return False
        if self._program.options.enforces_allow_list and (destination == _DOCKER_DNS or port == DNS_PORT):
            return False  # a DNS server there would forward any name; Docker's listens at a random port
        try:
            return port in sock_diag.tcp_ports_listening(self.diag)
        except OSError:
            return False

    # exposing a listener ----------------------------------------------------------------------------

    def addresses_to_expose(self, row: Service) -> list[PublishedSocket]:
        return _addresses_to_bind(self._container, self._record(), row)

    def ignores_health(self) -> bool:
        """Kubernetes decides when a pod gets connections, and the kubelet would restart it if its probes failed."""
        return self._container.in_pod

    def run_accept(self, port: int, accept: Callable[[], Any]) -> Any:
        if self.is_filtered():
            return _accept_as_server(self._worker, self._number, port, accept)
        return accept()

    def admit(
        self, flows: Outcomes, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]
    ) -> list[Service]:
        return _admitted_rows(self._worker, self._container, sock, client, rows)

    def local_address(self, row: Service, sock: _socket.socket, client: bytes) -> bytes:
        return _server_local_address(self._container, row, sock, client)


def _addresses_to_bind(container: Container, own: EngineNamespace | None, row: Service) -> list[PublishedSocket]:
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


def _admitted_rows(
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


def _accept_as_server(worker: Worker, number: int, port: int, accept: Callable[[], Any]) -> Any:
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


def _server_local_address(container: Container, row: Service, sock: _socket.socket, client: bytes) -> bytes:
    """Return the address that the server sees as its own: with `engine_first`, the one that the engine assigned."""
    if (container.engine_first and row.bound != row.vip) or is_loopback(client):
        with suppress(OSError, ValueError):
            return pack(sock.getsockname()[0])
    return server_address(row, client)
