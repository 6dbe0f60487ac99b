"""Presents the egress gateways, which connect programs to the outside, as instances of one service.

They are drained, ordered and failed over by the same code as service instances. A program keeps its gateway, for both
TCP and UDP, until that fails, because servers tie sessions to the client's address.

Its first gateway is picked by its virtual IP, separately for IPv4 and IPv6. A connection fails over, and the program
moves, if the gateway refuses, is silent for 1.5 s, has no route, or cannot reach in 1.5 s a destination that the next
one can. In the last case, new programs avoid that gateway for 10 s. The program stays if its gateway is merely at its
limit of connections, or if no gateway reaches the destination; then all are tried in turn, with the timeout doubled in
each round. A drained gateway keeps its open connections and conversations.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random

from appswitch.model import states
from appswitch.model.address import ANY, is_v4
from appswitch.model.marks import GATEWAY4, GATEWAY6, gateway_mark, gateway_of
from appswitch.model.routing import balance
from appswitch.model.service import TCP, UDP, Service
from appswitch.peer.header import egress
from appswitch.table import changes
from appswitch.table.cluster import gateways
from appswitch.table.store import Table

#: The `host` of this host's own gateway, which is reached like any other.
THIS_HOST = "."
_RANDOM = Random()


class EgressGateways:
    """One process's view of the gateways. `proto` chooses between their TCP and UDP ports."""

    def __init__(self, table: Table, proto: int = TCP) -> None:
        self._table, self._proto = table, proto
        self._version = -1
        self._rows: list[Service] = []

    def all(self) -> list[Service]:
        """Return all gateways, including drained ones."""
        if self._version != (version := self._table.version()):
            drained = {host or THIS_HOST for host in self._table.drained_hosts()}
            self._version, self._rows = version, []
            policy = self._table.policy
            for gateway in gateways.gateways(self._table.records, THIS_HOST):
                if gateway.host == THIS_HOST and policy.owners().gateway_refusal(policy.host()):
                    continue  # the router already omits the refused gateways of other hosts
                if endpoint := (gateway.datagrams if self._proto == UDP else gateway.connections):
                    state = states.DRAINING if gateway.host in drained else states.UP
                    row = egress.row(endpoint, ANY, 0)
                    self._rows.append(replace(row, host=gateway.host, state=state, balance=balance.HASH))
        return self._rows

    def order(
        self, rows: Sequence[Service], program: int, vip: bytes, destination: bytes, failed: Collection[str] = ()
    ) -> list[Service]:
        """Sort gateways for a new connection, with the program's current one first. `failed` is from `Hosts.silent`."""
        current_host = self.chosen(program, destination)
        ordered = balance.order(rows, 0, _RANDOM, failed, vip)  # by a hash of the program's virtual IP
        return sorted(ordered, key=lambda row: row.host != current_host)

    def chosen(self, program: int, destination: bytes) -> str | None:
        """Return the host of the program's gateway for the destination's address family, if it has one."""
        return gateway_of(self._table.marks.of(program), _mark_key(destination))

    def choose(self, program: int, destination: bytes, gateway: Service) -> None:
        """Make this the program's gateway for the destination's address family."""
        if (before := self.chosen(program, destination)) != gateway.host:
            with suppress(OSError):  # if the disk is full, the hash alone decides
                self._table.marks.put([program], _mark_key(destination), gateway_mark(gateway.host))
                if before is not None:
                    changes.wake(self._table.directory, gateways.FAILOVER)


def _mark_key(destination: bytes) -> str:
    """Return the key under which the table's per-program values (`marks`) have the gateway's host."""
    return GATEWAY4 if is_v4(destination) else GATEWAY6
