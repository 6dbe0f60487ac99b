"""Implements a container's `ProgramNetwork`: the network namespace that its engine has created.

No program runs in that namespace. The worker listens there, and makes the container's outside connections from there.
"""

import _socket
import errno
import os
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from appswitch.features.containers.worker import engine_ports
from appswitch.linux.firewall import firewall_copy
from appswitch.linux.isolation import other_namespace
from appswitch.linux.process import credentials
from appswitch.linux.sockets import ports, sock_diag
from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model.address import is_loopback, pack
from appswitch.model.containers import detours
from appswitch.model.containers.container import DOCKER_DNS, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.service import Service
from appswitch.table.telemetry.outcomes import Outcomes
from appswitch.trap.network import ProgramNetwork, namespaces_in_use
from appswitch.trap.program import Failure, TrappedProgram, namespace_of
from appswitch.trap.worker import Worker

_DOCKER_DNS = pack(DOCKER_DNS)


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
        return engine_ports.addresses_to_bind(self._container, self._record(), row)

    def ignores_health(self) -> bool:
        """Kubernetes decides when a pod gets connections, and the kubelet would restart it if its probes failed."""
        return self._container.in_pod

    def run_accept(self, port: int, accept: Callable[[], Any]) -> Any:
        if self.is_filtered():
            return engine_ports.accept_as_server(self._worker, self._number, port, accept)
        return accept()

    def admit(
        self, flows: Outcomes, sock: _socket.socket, client: tuple[bytes, int], rows: list[Service]
    ) -> list[Service]:
        return engine_ports.admit(self._worker, self._container, sock, client, rows)

    def local_address(self, row: Service, sock: _socket.socket, client: bytes) -> bytes:
        return engine_ports.local_address(self._container, row, sock, client)
