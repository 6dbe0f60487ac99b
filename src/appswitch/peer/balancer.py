"""What a process remembers for model.balance: whose turn it is, and how many connections are open."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Final

from appswitch.model import balance
from appswitch.model.service import Service
from appswitch.peer.hosts import Hosts
from appswitch.peer.open_connections import OpenConnections


class Balancer:
    """Ask for the order in which a connection tries the instances; `count` that order when it does."""

    def __init__(self, hosts: Hosts, connections: OpenConnections, *, prefer_local: bool = True) -> None:
        self._hosts, self._connections, self._prefer_local = hosts, connections, prefer_local
        self._turns: Final[dict[tuple[bytes, int], int]] = {}
        self._first_turn = 0
        self._random = Random()

    def start_at_random(self) -> None:
        """For a process that is often replaced, which would otherwise favour each service's first instance."""
        self._first_turn = self._random.getrandbits(30)

    def order_for(self, rows: Sequence[Service], client: bytes, program: int = 0) -> Sequence[Service]:
        """For a client with this address."""
        turn = self._turns.get((rows[0].vip, rows[0].port), self._first_turn) if rows else 0
        connections = partial(self._connections.to, program)
        silent = self._hosts.silent()
        return balance.order(rows, turn, self._random, silent, client, connections, prefer_local=self._prefer_local)

    def count(self, ordered: Sequence[Service]) -> None:
        if len(ordered) > 1:
            service = ordered[0].vip, ordered[0].port
            self._turns[service] = self._turns.get(service, self._first_turn) + 1
            self._connections.add(ordered[0])
