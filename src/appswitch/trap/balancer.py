"""What a worker remembers for model.balance: whose turn it is, and how many connections are open."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random

from appswitch.model import balance
from appswitch.model.address import is_loopback
from appswitch.model.health import COMMAND
from appswitch.model.resolve import Reach
from appswitch.model.service import Service
from appswitch.trap.hosts import Hosts
from appswitch.trap.open_connections import OpenConnections
from appswitch.trap.program import Program


class Balancer:
    """Ask for the order in which a connection tries the instances; `count` that order when it does."""

    def __init__(self, hosts: Hosts, connections: OpenConnections) -> None:
        self._hosts, self._connections = hosts, connections
        self._turns: dict[tuple[bytes, int], int] = {}
        self._random = Random()

    def order(self, reach: Reach, program: Program) -> Sequence[Service]:
        """For a program's connect()."""
        rows, check = reach.instances, program.options.health
        if check is not None and check.kind == COMMAND and is_loopback(reach.destination):
            # `curl localhost` is to check this instance, and no other
            rows = [row for row in rows if not row.remote and row.program == program.number] or rows
        # All can be drained only where a program reaches its own address (model.resolve).
        return self.order_for(rows, program.identity.vip, program.number) or rows

    def order_for(self, rows: Sequence[Service], client: bytes, program: int = 0) -> Sequence[Service]:
        """For a client with this address."""
        turn = self._turns.get((rows[0].vip, rows[0].port), 0) if rows else 0
        connections = partial(self._connections.to, program)
        return balance.order(rows, turn, self._random, self._hosts.silent(), client, connections)

    def count(self, ordered: Sequence[Service]) -> None:
        if len(ordered) > 1:
            service = ordered[0].vip, ordered[0].port
            self._turns[service] = self._turns.get(service, 0) + 1
            self._connections.add(ordered[0])
