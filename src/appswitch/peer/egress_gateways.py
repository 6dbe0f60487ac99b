"""The egress gateways as instances of one service, and the one that each program uses.

They are drained, ordered and failed over by the code for service instances. A program stays with its gateway, for TCP
and UDP alike, until that fails it: servers tie sessions to the client's address.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random

from appswitch.header import egress
from appswitch.model import states
from appswitch.model.address import ANY, is_v4
from appswitch.model.routing import balance
from appswitch.model.service import TCP, UDP, Service
from appswitch.table import changes, drained_hosts, gateways
from appswitch.table.store import Table

#: The `host` of this host's own gateway, which is reached like any other.
THIS_HOST = "."
_RANDOM = Random()


class EgressGateways:
    """One process's view. `proto` chooses between the gateways' TCP and UDP ports."""

    def __init__(self, table: Table, proto: int = TCP) -> None:
        self._table, self._proto = table, proto
        self._version = -1
        self._rows: list[Service] = []

    def all(self) -> list[Service]:
        """Drained ones too."""
        if self._version != (version := self._table.version()):
            drained = {host or THIS_HOST for host in drained_hosts.read(self._table.records)}
            self._version, self._rows = version, []
            policy = self._table.policy
            for each in gateways.gateways(self._table.records, THIS_HOST):
                if each.host == THIS_HOST and policy.owners().gateway_refusal(policy.host()):
                    continue  # the router leaves out other hosts' that are refused
                if place := each.datagrams if self._proto == UDP else each.connections:
                    state = states.DRAINING if each.host in drained else states.UP
                    row = egress.row(place, ANY, 0)
                    self._rows.append(replace(row, host=each.host, state=state, balance=balance.HASH))
        return self._rows

    def order(
        self, rows: Sequence[Service], program: int, vip: bytes, destination: bytes, failed: Collection[str] = ()
    ) -> list[Service]:
        """Sort gateways for a new connection, the program's own first. `failed` comes from `Hosts.silent`."""
        own = self.chosen(program, destination)
        return sorted(balance.order(rows, 0, _RANDOM, failed, vip), key=lambda row: row.host != own)

    def chosen(self, program: int, destination: bytes) -> str | None:
        mark = self._table.marks.of(program).get(_cause(destination))
        return mark.reason if mark else None

    def choose(self, program: int, destination: bytes, gateway: Service) -> None:
        """Make it the program's gateway for destinations of this address family."""
        if (before := self.chosen(program, destination)) != gateway.host:
            with suppress(OSError):  # the disk is full: the hash alone decides
                self._table.marks.put([program], _cause(destination), states.Mark(states.UP, gateway.host))
                if before is not None:
                    changes.wake(self._table.directory, gateways.FAILOVER)


def _cause(destination: bytes) -> str:
    return states.GATEWAY4 if is_v4(destination) else states.GATEWAY6
