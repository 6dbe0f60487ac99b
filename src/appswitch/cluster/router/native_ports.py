"""Publishes this host's real addresses, and the ports that native servers hold there (`model.cluster.host_addresses`).

With them, other hosts tell whether a connection to this host is meant for a program that has announced its name.

A native server takes precedence: it gets the connections to its port, beginning within about a second of its start.
A program that opens the port after that server has closed it gets them as soon as other hosts know the program's port.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from appswitch.linux.network import addresses
from appswitch.linux.sockets import sock_diag
from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.address import is_loopback, pack
from appswitch.model.cluster.host_addresses import RealAddresses
from appswitch.model.routing.egress import is_local
from appswitch.model.service import TCP, UDP, Service
from appswitch.table import codec
from appswitch.table.cluster import poke
from appswitch.table.cluster.record_index import HOST_ADDRESSES
from appswitch.table.store import Table

#: The kernel does not report new listeners, so they are polled: each second, unless that takes over 1 % of a core.
_POLL_INTERVAL = 1.0
_MAX_CPU_SHARE = 0.01


class NativePorts:
    """Keeps this host's record up to date. `cluster_address` returns the address that it advertises, or ""."""

    def __init__(self, table: Table, cluster_address: Callable[[], str]) -> None:
        self._table = table
        self._cluster_address = cluster_address
        self._published = RealAddresses("", [], [], [])

    async def keep_published(self) -> None:
        while True:
            started = time.thread_time()
            self._publish()
            await asyncio.sleep(max(_POLL_INTERVAL, (time.thread_time() - started) / _MAX_CPU_SHARE))

    def on_rows_changed(self, keys: Iterable[bytes]) -> list[bytes]:
        """Look again if a new row has a native server's port. Return the further keys to send along with the rows."""
        rows = (self._table.service(key) for key in keys if len(key) == codec.KEY_SIZE)
        if not any(row is not None and self._published.has_native_server(row.port, row.proto) for row in rows):
            return []
        self._publish()
        return [poke.RECORDS]

    def _publish(self) -> None:
        table = self._table
        with suppress(OSError):  # the disk is full, or no descriptor is available: the next round retries
            current = _describe(table.services(), self._cluster_address())
            if (value := current.value()) != table.records.get(HOST_ADDRESSES, ""):
                table.records.put(HOST_ADDRESSES, "", value)
            self._published = current


def _describe(services: Sequence[Service], cluster_address: str) -> RealAddresses:
    texts = [cluster_address, *(each.address for each in addresses.assigned())]
    packed = dict.fromkeys(pack(text.partition("%")[0]) for text in texts if text)
    # Ports that come and go are left out, because every change is sent to all hosts: the switch's own listeners for
    # other hosts, and the UDP sockets of clients.
    tcp_ports = _server_ports(TCP) - {row.real[1] for row in services if row.proto == TCP}
    served = {row.port for row in services if row.proto == UDP}
    udp_ports = {port for port in _server_ports(UDP) if port < FIRST_EPHEMERAL_PORT or port in served}
    return RealAddresses("", [each for each in packed if not is_local(each)], sorted(tcp_ports), sorted(udp_ports))


def _server_ports(protocol: int) -> set[int]:
    with sock_diag.open_socket() as netlink:
        return {port for address, port in sock_diag.servers(netlink, protocol) if not is_loopback(address)}
