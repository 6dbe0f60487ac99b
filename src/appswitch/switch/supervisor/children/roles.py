"""The supervisor's children, and their entry points.

Workers answer trapped system calls, the relay carries UDP and DNS, the router talks to other hosts, and the gateway
forwards connections from and to the outside.
"""

import os
import signal
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import NoReturn

from appswitch.cluster.router.extension import ClusterSecurity
from appswitch.linux.bpf.epoll_reader import loading
from appswitch.model.identity import DOMAIN
from appswitch.relay.container_hooks import ContainerHooks
from appswitch.relay.relay import Relay
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.user_limits import LISTENERS_PER_PROGRAM
from appswitch.table.connections.inventory import KernelSocketInventory
from appswitch.table.names import TableDirectory
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from appswitch.trap import core
from appswitch.trap import loop as trap_loop
from appswitch.trap.extension import NewExtension
from appswitch.trap.options import WorkerSettings


class Roles:
    """Holds the children. The keyword arguments are the fields of `Features` that these run."""

    def __init__(
        self,
        settings: Settings,
        *,
        worker: Sequence[NewExtension],
        relay: type[ContainerHooks],
        load_cluster_security: Callable[[], type[ClusterSecurity]],
        sockets: KernelSocketInventory,
    ) -> None:
        self._settings = settings
        self._worker_extensions = worker
        self._relay_extension = relay
        self._load_cluster_security = load_cluster_security
        self._sockets = sockets
        self._run_dir = settings.run_dir
        self.epoll_reader = loading.load()
        self.relay = Child("relay", "appswitch-relay", self._run_relay)
        # SIGTERM would make the router leave the cluster, but the host must stay a member.
        self.router = Child("router", "appswitch-rtr", self._run_router, death_signal=signal.SIGKILL)
        self.gateway = Child(
            "gateway", "appswitch-gw", self._run_gateway, death_signal=signal.SIGUSR1, outlives_supervisor=True
        )
        #: The children of the supervisor's extensions.
        self.of_extensions: list[Child] = []
        self.workers: list[Child] = []
        for _ in range(settings.workers):
            self.add_worker()

    def add_worker(self) -> None:
        index = len(self.workers)
        body, inherited = partial(self._run_worker, index), (self.epoll_reader.fd,)
        self.workers.append(Child(f"worker-{index}", f"appswitch-wrk{index}", body, inherited=inherited))

    def worker_settings(self, index: int) -> WorkerSettings:
        return WorkerSettings(
            self._run_dir.path,
            index,
            len(self.workers),
            virtual_range=str(self._settings.network),
            outside_addresses=self._settings.outside_addresses,
            listeners_per_user=LISTENERS_PER_PROGRAM * self._settings.per_user,
            on_demand=self._settings.permanent_workers <= index < self._settings.workers,
            upstreams=self._settings.upstreams,
            epoll_reader=self.epoll_reader.fd,
            dns_forward=self._settings.dns_forward,
        )

    def _run_worker(self, index: int, channel: socket.socket) -> NoReturn:
        trap_loop.run(channel, self.worker_settings(index), self._worker_extensions)

    def _run_relay(self, channel: socket.socket) -> NoReturn:
        table = Table(self._run_dir.table)  # LMDB allows one handle per process
        Relay(
            channel,
            TableDirectory(table),
            table,
            domain=DOMAIN,
            virtual_range=str(self._settings.network),
            outside_addresses=self._settings.outside_addresses,
            run_dir=self._run_dir.path,
            upstreams=list(self._settings.upstreams) or None,
            stats=Counters(f"{self._run_dir.stats}/relay"),
            dns_forward=self._settings.dns_forward,
            containers=self._relay_extension,
            core=core.for_relay(),
        ).run()

    def _run_router(self, channel: socket.socket) -> NoReturn:
        os.umask(0o022)  # cached bytecode must be readable by every user
        from appswitch.cluster.router import router  # not lazy, because it must load under that umask

        security_class = self._load_cluster_security()
        os.umask(0o077)
        router.run(
            channel, self._run_dir.path, Counters(f"{self._run_dir.stats}/router"), security_class, self._sockets
        )

    def _run_gateway(self, channel: socket.socket) -> NoReturn:
        os.umask(0o022)  # as for the router
        from appswitch.gateway import context, gateway

        os.umask(0o077)
        settings = self._settings
        counters = Counters(f"{self._run_dir.stats}/gateway")
        shared = context.Context(settings.gateway, Table(self._run_dir.table), counters)
        process = gateway.GatewayProcess(
            channel, shared, str(settings.network), settings.outside_addresses, list(settings.upstreams)
        )
        process.run(signal.SIGUSR1)
