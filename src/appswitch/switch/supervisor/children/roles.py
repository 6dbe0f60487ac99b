"""The supervisor's children, and their entry points.

Workers answer trapped system calls, the relay carries UDP and DNS, the router talks to other hosts, the gateway
forwards connections from and to the outside, and the compiler writes the BPF maps of `--generator kernel`.
"""

from __future__ import annotations

import os
import signal
import socket
from functools import partial
from typing import NoReturn

from appswitch.model.identity import DOMAIN
from appswitch.relay import relay
from appswitch.switch.features import Features
from appswitch.switch.registry import LISTENERS_PER_PROGRAM
from appswitch.switch.settings.effective import Settings
from appswitch.switch.supervisor.children.child import Child
from appswitch.table.names import TableDirectory
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import Counters
from appswitch.trap import loop as trap_loop
from appswitch.trap.options import WorkerSettings


class Roles:
    def __init__(self, settings: Settings, features: Features) -> None:
        self._settings = settings
        self._features = features
        self._run_dir = settings.run_dir
        self.relay = Child("relay", "appswitch-relay", self._run_relay)
        # SIGTERM would make the router leave the cluster, but the host must stay a member.
        self.router = Child("router", "appswitch-rtr", self._run_router, death_signal=signal.SIGKILL)
        self.gateway = Child(
            "gateway", "appswitch-gw", self._run_gateway, death_signal=signal.SIGUSR1, outlives_supervisor=True
        )
        self.compiler = Child("compiler", "appswitch-bpf", self._run_compiler)
        self.workers: list[Child] = []
        for _ in range(settings.workers):
            self.add_worker()

    def add_worker(self) -> None:
        index = len(self.workers)
        self.workers.append(Child(f"worker-{index}", f"appswitch-wrk{index}", partial(self._run_worker, index)))

    def worker_settings(self, index: int) -> WorkerSettings:
        return WorkerSettings(
            self._run_dir.path,
            index,
            len(self.workers),
            virtual_range=str(self._settings.network),
            listeners_per_user=LISTENERS_PER_PROGRAM * self._settings.per_user,
            on_demand=self._settings.permanent_workers <= index < self._settings.workers,
        )

    def _run_worker(self, index: int, channel: socket.socket) -> NoReturn:
        trap_loop.run(channel, self.worker_settings(index), self._features.worker)

    def _run_relay(self, channel: socket.socket) -> NoReturn:
        table = Table(self._run_dir.table)  # LMDB allows one handle per process
        relay.Relay(
            channel,
            TableDirectory(table),
            table,
            domain=DOMAIN,
            virtual_range=str(self._settings.network),
            run_dir=self._run_dir.path,
            upstreams=list(self._settings.upstreams) or None,
            stats=Counters(f"{self._run_dir.stats}/relay"),
            filters_all=self._settings.dns_forward == "allowed",
            extension=self._features.relay,
        ).run()

    def _run_router(self, channel: socket.socket) -> NoReturn:
        os.umask(0o022)  # cached bytecode must be readable by every user
        from appswitch.router import router  # imported late: only it needs asyncio

        security_class = self._features.load_cluster_security()
        os.umask(0o077)
        router.run(channel, self._run_dir.path, Counters(f"{self._run_dir.stats}/router"), security_class)

    def _run_compiler(self, channel: socket.socket) -> NoReturn:
        os.umask(0o022)  # as for the router
        from appswitch.features.kernel.compiler.compiler import Compiler  # imported late, because few programs need it

        os.umask(0o077)
        counters = Counters(f"{self._run_dir.stats}/compiler")
        Compiler(channel, Table(self._run_dir.table), counters, str(self._settings.network)).run()

    def _run_gateway(self, channel: socket.socket) -> NoReturn:
        os.umask(0o022)  # as for the router
        from appswitch.gateway import context, gateway  # imported late, because few hosts are gateways

        os.umask(0o077)
        settings, counters = self._settings, Counters(f"{self._run_dir.stats}/gateway")
        shared = context.Context(settings.gateway, Table(self._run_dir.table), counters)
        gateway.GatewayProcess(channel, shared, str(settings.network), list(settings.upstreams)).run(signal.SIGUSR1)
