"""One process's load-balancing state, for model/routing/balance.py: round-robin positions, and open connections."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Final

from appswitch.model.routing import balance
from appswitch.model.service import Service
from appswitch.peer.hosts import Hosts
from appswitch.peer.open_connections import OpenConnections


class Balancer:
    """Orders a service's instances for a connection. Call `count` with that order when the connection is made."""

    def __init__(self, hosts: Hosts, connections: OpenConnections, *, prefer_local: bool = True) -> None:
        self._hosts, self._connections, self._prefer_local = hosts, connections, prefer_local
        self.turns: Final[dict[tuple[bytes, int], int]] = {}
        self._random = Random()

    def order_for(self, rows: Sequence[Service], client: bytes, program: int = 0) -> Sequence[Service]:
        """Return the instances in the order in which the client with this virtual IP should try them."""
        turn = self.turns.get((rows[0].vip, rows[0].port), 0) if rows else 0
        connections = partial(self._connections.count_to, program)
        silent = self._hosts.silent()
        return balance.order(rows, turn, self._random, silent, client, connections, prefer_local=self._prefer_local)

    def count(self, ordered: Sequence[Service]) -> None:
        """Advance the service's round-robin position, and count a connection to the first instance."""
        if len(ordered) > 1:
            service = ordered[0].vip, ordered[0].port
            self.turns[service] = self.turns.get(service, 0) + 1
            self._connections.add(ordered[0])
