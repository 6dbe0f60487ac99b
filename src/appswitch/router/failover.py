"""Resets the connections that wait for a failed host, once their service has a live instance.

A real address that moves to another machine answers old connections with a reset. Ours lead to the failed host's own
address, where nothing answers, so the kernel would retransmit for a quarter of an hour.
"""

from __future__ import annotations

import asyncio
import glob
import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import cache

from appswitch.cluster import rows
from appswitch.cluster.replica import Replica
from appswitch.control.paths import RunDir
from appswitch.linux.sockets import sock_diag, tcp_reset
from appswitch.linux.sockets.sock_diag import StalledSocket
from appswitch.model.address import is_loopback, pack
from appswitch.model.cluster.failover import StalledConnections
from appswitch.model.identity import vip_behind
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.service import TCP
from appswitch.model.states import HEALTHY
from appswitch.router.members import Members
from appswitch.table.cluster.record_index import INSTANCE
from appswitch.table.connections.ends import REMOTE, End, read_ends_among
from appswitch.table.connections.inventory import KernelSocketInventory
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: Seconds between checks. The sockets are listed only while a member is gone.
_CHECK_INTERVAL = 1.0

Address = tuple[bytes, int]


class Failover:
    """`grace` is the setting `--failover-grace`, in seconds."""

    def __init__(
        self,
        run_dir: RunDir,
        table: Table,
        members: Members,
        replica: Replica,
        sockets: KernelSocketInventory,
        grace: float,
    ) -> None:
        self._run_dir = run_dir
        self._table = table
        self._members = members
        self._replica = replica
        self._sockets = sockets
        self._stalled = StalledConnections(grace)

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            with suppress(OSError):  # no descriptor is available: the next round retries
                await self._check()

    async def _check(self) -> None:
        gone = {pack(member.address): member.name for member in self._members.gone()}
        sockets = await asyncio.to_thread(sock_diag.tcp_stalled, gone) if gone else []
        hosts = {gone[each.peer[0]] for each in sockets}
        candidates = self._with_live_instance(sockets, hosts) if sockets else []
        overdue = self._stalled.overdue({each.cookie: each.silence for each in candidates}, time.monotonic())
        if not (inodes := {each.inode for each in candidates if each.cookie in overdue}):
            return
        if count := len(inodes - await asyncio.to_thread(tcp_reset.reset_all, inodes)):
            log.info("reset %d stalled connections to failed hosts: %s", count, ", ".join(sorted(hosts)))

    def _with_live_instance(self, sockets: Sequence[StalledSocket], hosts: set[str]) -> list[StalledSocket]:
        """Return the sockets that lead to a service which a new connection would reach. Native programs' never do."""
        by_real_port = self._last_services(hosts)
        # The listener may have been replaced before the failure, or this process may have started after it.
        by_cookie = self._destinations({each.cookie for each in sockets if each.peer not in by_real_port}, hosts)

        @cache
        def is_live(service: Address | None) -> bool:
            return service is not None and any(row.state in HEALTHY for row in self._table.lookup(*service)[0])

        return [each for each in sockets if is_live(by_real_port.get(each.peer) or by_cookie.get(each.cookie))]

    def _last_services(self, hosts: set[str]) -> dict[Address, Address]:
        """Return the virtual IP and port of each listener that these hosts had, by its real address and port."""
        services = {}
        for host in hosts:
            for key, value in self._replica.last_rows(host).items():
                with suppress(rows.MalformedRow):  # it is not a service
                    if (row := rows.service(host, key, value)).proto == TCP:
                        services[pack(row.real[0]), row.real[1]] = row.vip, row.port
        return services

    def _last_instances(self, hosts: set[str]) -> dict[bytes, bytes]:
        """Return the virtual IP of each instance address that these hosts had."""
        vips = {}
        for host in hosts:
            for key, value in self._replica.last_rows(host).items():
                with suppress(rows.MalformedRow):
                    is_instance = key.startswith(rows.record_key((INSTANCE, "")))
                    if is_instance and (instance := InstanceAddresses.from_record(host, rows.decode(value))):
                        vips.update(dict.fromkeys(instance.addresses, instance.vip))
        return vips

    def _destinations(self, cookies: set[int], hosts: set[str]) -> dict[int, Address]:
        """Return the virtual IP and port to which programs have connected these sockets, by cookie."""
        vips = self._last_instances(hosts)
        destinations = {}
        for end in self._ends(cookies) if cookies else ():
            if end.kind == REMOTE and not end.server and (program := self._table.program(end.program)):
                address, port = end.peer
                vip = pack(program["vip"]) if is_loopback(address) else vip_behind(address)
                destinations[end.cookie] = vips.get(vip, vip), port
        return destinations

    def _ends(self, cookies: set[int]) -> list[End]:
        paths = glob.glob(f"{glob.escape(self._run_dir.state)}/ends-*")
        stored = [end for path in paths for end in read_ends_among(path, cookies)]
        in_kernel = (connection.end for connection in self._sockets.connections(self._run_dir.table))
        return stored + [end for end in in_kernel if end.cookie in cookies]
