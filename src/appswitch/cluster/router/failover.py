"""Resets the connections that wait for a failed host, once their service has a live instance.

A real address that moves to another machine answers old connections with a reset. Ours lead to the failed host's own
address, where nothing answers, so the kernel would retransmit for a quarter of an hour.

An idle connection is kept, because the host may only be cut off. The exception is one with a singleton that an operator
has forced onto another host, and so declared lost.

The connections of that host's other parts stay. A server with `--generator kernel` cannot tell the parts apart, so it
keeps the singleton's connections if other parts of the application ran on that host too. A host that is removed from an
unencrypted cluster can rejoin, so its connections stay.
"""

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache

from appswitch.cluster import rows
from appswitch.cluster.replica import Replica
from appswitch.cluster.router.connection_ends import ends_among
from appswitch.cluster.router.members import Members
from appswitch.control.paths import RunDir
from appswitch.linux.sockets import sock_diag, tcp_reset
from appswitch.linux.sockets.sock_diag import ConnectedSocket
from appswitch.model.address import is_loopback, pack
from appswitch.model.apps import app_tags, singletons
from appswitch.model.apps.singletons import ASSIGNMENTS_RECORD, PART_RECORD
from appswitch.model.cluster.failover import StalledConnections, moved_from, vacated_addresses
from appswitch.model.identity import vip_behind
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.service import TCP, Service
from appswitch.model.states import HEALTHY
from appswitch.peer import singleton_mark
from appswitch.table.cluster.record_index import INSTANCE
from appswitch.table.connections.ends import REMOTE, SocketRecord
from appswitch.table.connections.inventory import KernelSocketInventory
from appswitch.table.store import Table

log = logging.getLogger("appswitch.router")

#: Seconds between checks. The sockets are listed only while a member is gone.
_CHECK_INTERVAL = 1.0

Address = tuple[bytes, int]


class Failover:
    """`grace` is the setting `--failover-grace`, in seconds. `cluster` is the cluster's label."""

    def __init__(
        self,
        run_dir: RunDir,
        table: Table,
        members: Members,
        replica: Replica,
        sockets: KernelSocketInventory,
        grace: float,
        cluster: str,
    ) -> None:
        self._run_dir = run_dir
        self._table = table
        self._members = members
        self._replica = replica
        self._sockets = sockets
        self._stalled = StalledConnections(grace)
        self._cluster = cluster
        #: The gone hosts and the table's version for which no connection with a moved singleton remains.
        self._handled: tuple[Mapping[bytes, str], int] | None = None

    async def run(self) -> None:
        while True:
            await asyncio.sleep(_CHECK_INTERVAL)
            gone = {pack(member.address): member.name for member in self._members.gone()}
            with suppress(OSError):  # no descriptor is available: the next round retries
                await self._reset_stalled(gone)
                if gone:
                    await self._reset_moved(gone)

    async def _reset_stalled(self, gone: Mapping[bytes, str]) -> None:
        sockets = await asyncio.to_thread(sock_diag.tcp_stalled, gone) if gone else []
        hosts = {gone[each.peer[0]] for each in sockets}
        candidates = self._with_live_instance(sockets, hosts) if sockets else []
        overdue = self._stalled.overdue({each.cookie: each.silence for each in candidates}, time.monotonic())
        if not (inodes := {each.inode for each in candidates if each.cookie in overdue}):
            return
        if count := len(inodes - await asyncio.to_thread(tcp_reset.reset_all, inodes)):
            log.info("reset %d stalled connections to failed hosts: %s", count, ", ".join(sorted(hosts)))

    async def _reset_moved(self, gone: Mapping[bytes, str]) -> None:
        """Reset all connections, even idle ones, with the singletons that were forced away from these hosts."""
        if (inputs := (gone, self._table.version())) == self._handled:
            return
        assignments = singletons.decode(self._cluster, self._table.records.get(ASSIGNMENTS_RECORD, ""))
        moved = {address: labels for address, host in gone.items() if (labels := moved_from(host, assignments))}
        sockets = await asyncio.to_thread(sock_diag.tcp_connected) if moved else []
        is_complete = True
        for address, labels in moved.items():
            if to_host := [each for each in sockets if each.peer[0] == address]:
                inodes = self._to_singletons(to_host, gone[address], labels)
                inodes |= await self._from_singletons(to_host, gone[address], labels)
                missed = await asyncio.to_thread(tcp_reset.reset_all, inodes)
                is_complete = is_complete and not missed
                if count := len(inodes - missed):
                    log.info("reset %d connections with singletons that have moved from %s", count, gone[address])
        self._handled = inputs if is_complete else None

    def _to_singletons(self, sockets: Sequence[ConnectedSocket], host: str, labels: set[str]) -> set[int]:
        """Return the inodes of the sockets whose server was one of these singletons on `host`."""
        by_real_port = self._last_services({host})
        by_cookie = self._destinations({each.cookie for each in sockets if each.peer not in by_real_port}, {host})

        @cache
        def is_singleton(service: Address | None) -> bool:
            instances = self._table.lookup(*service)[0] if service else ()
            return bool(instances) and all(app_tags.singleton_label(row.tags) in labels for row in instances)

        real_ports = {real for real, row in by_real_port.items() if app_tags.singleton_label(row.tags) in labels}
        return {each.inode for each in sockets if each.peer in real_ports or is_singleton(by_cookie.get(each.cookie))}

    async def _from_singletons(self, sockets: Sequence[ConnectedSocket], host: str, labels: set[str]) -> set[int]:
        """Return the inodes of the sockets whose client was one of these singletons on `host`.

        Those of the kernel generator have no mark, so only their client's address is known.
        """
        inodes = {each.cookie: each.inode for each in sockets}
        ends = [end for end in ends_among(self._run_dir, self._sockets, set(inodes)) if end.kind == REMOTE]
        last_rows = self._replica.last_rows(host)
        had = [label for label in labels if rows.record_key((PART_RECORD, label)) in last_rows]
        vacated = vacated_addresses(self._last_instances({host}), had)
        by_address = {inodes[end.cookie] for end in ends if end.server and self._peer_address(end) in vacated}
        return by_address | await asyncio.to_thread(singleton_mark.find, set(inodes.values()) - by_address, labels)

    def _with_live_instance(self, sockets: Sequence[ConnectedSocket], hosts: set[str]) -> list[ConnectedSocket]:
        """Return the sockets that lead to a service which a new connection would reach. Native programs' never do."""
        by_real_port = {real: (row.vip, row.port) for real, row in self._last_services(hosts).items()}
        # The listener may have been replaced before the failure, or this process may have started after it.
        by_cookie = self._destinations({each.cookie for each in sockets if each.peer not in by_real_port}, hosts)

        @cache
        def is_live(service: Address | None) -> bool:
            return service is not None and any(row.state in HEALTHY for row in self._table.lookup(*service)[0])

        return [each for each in sockets if is_live(by_real_port.get(each.peer) or by_cookie.get(each.cookie))]

    def _last_services(self, hosts: set[str]) -> dict[Address, Service]:
        """Return the row of each listener that these hosts had, by its real address and port."""
        services = {}
        for host in hosts:
            for key, value in self._replica.last_rows(host).items():
                with suppress(rows.MalformedRow):  # it is not a service
                    if (row := rows.service(host, key, value)).proto == TCP:
                        services[pack(row.real[0]), row.real[1]] = row
        return services

    def _last_instances(self, hosts: set[str]) -> list[InstanceAddresses]:
        """Return the addresses of each named program that these hosts had."""
        instances = []
        for host in hosts:
            for key, value in self._replica.last_rows(host).items():
                with suppress(rows.MalformedRow):
                    is_instance = key.startswith(rows.record_key((INSTANCE, "")))
                    if is_instance and (instance := InstanceAddresses.from_record(host, rows.decode(value))):
                        instances.append(instance)
        return instances

    def _destinations(self, cookies: set[int], hosts: set[str]) -> dict[int, Address]:
        """Return the virtual IP and port to which programs have connected these sockets, by cookie."""
        vips = {address: each.vip for each in self._last_instances(hosts) for address in each.addresses}
        destinations = {}
        for end in ends_among(self._run_dir, self._sockets, cookies):
            if end.kind == REMOTE and not end.server and (address := self._peer_address(end)):
                destinations[end.cookie] = vips.get(address, address), end.peer[1]
        return destinations

    def _peer_address(self, end: SocketRecord) -> bytes | None:
        """Return the virtual address of a connection's other side, or None if this side's program has exited."""
        if not (program := self._table.program(end.program)):
            return None
        return pack(program["vip"]) if is_loopback(end.peer[0]) else vip_behind(end.peer[0])
