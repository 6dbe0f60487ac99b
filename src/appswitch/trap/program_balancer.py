"""Orders a service's instances for a program of this host, and caches the orders for the C extension (native/)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from appswitch.model.address import is_loopback
from appswitch.model.health import COMMAND
from appswitch.model.routing import balance
from appswitch.model.routing.results import Reach
from appswitch.model.service import Service
from appswitch.peer.balancer import Balancer, OpenConnections
from appswitch.peer.hosts import Hosts
from appswitch.trap.program import TrappedProgram

#: The maximum number of cached rotations, and of rows in all orders of one rotation.
_MAX_ROTATIONS, _MAX_ROWS = 512, 1024


class Rotation(NamedTuple):
    """The cached order for each round-robin turn, or None until it is known. Valid while all hosts respond.

    `orders` is empty if they depend on more than the turn. `reach`, the routing decision, is held to keep its id().
    """

    reach: Reach
    service: tuple[bytes, int]
    orders: list[Sequence[Service] | None]
    has_ipv6_host: bool


class ProgramBalancer(Balancer):
    """A balancer that also fills in the rotations that the C extension reads."""

    def __init__(self, hosts: Hosts, connections: OpenConnections) -> None:
        super().__init__(hosts, connections)
        #: The rotations by program number and by the id() of its routing decision.
        self._rotations: Final[dict[tuple[int, int], Rotation]] = {}

    def order(self, reach: Reach, program: TrappedProgram) -> Sequence[Service]:
        """Return the instances in the order in which this program's connect() tries them."""
        rows, check = reach.instances, program.options.health
        if check is not None and check.kind == COMMAND and is_loopback(reach.destination):
            # A health check such as `curl localhost` must reach this instance, and no other.
            rows = [row for row in rows if not row.remote and row.program == program.number] or rows
        has_silent_hosts = bool(self._hosts.silent())
        # All instances can be drained only if a program connects to its own address (model.routing.resolve).
        ordered = self.order_for(rows, program.identity.vip, program.number) or rows
        if len(reach.instances) > 1 and not has_silent_hosts:
            _, service, orders, _ = self._rotation(reach, program, rows, ordered)
            if orders:
                orders[self.turns.get(service, 0) % len(orders)] = ordered
        return ordered

    def _rotation(
        self, reach: Reach, program: TrappedProgram, rows: Sequence[Service], ordered: Sequence[Service]
    ) -> Rotation:
        key = program.number, id(reach)
        if key not in self._rotations:
            if len(self._rotations) >= _MAX_ROTATIONS:
                self._rotations.clear()
            turns, service = balance.period(rows), (rows[0].vip, rows[0].port)
            if turns * len(rows) > _MAX_ROWS or any((row.vip, row.port) != service for row in rows):
                turns = 0
            self._rotations[key] = Rotation(reach, service, [None] * turns, any(":" in row.real[0] for row in ordered))
        return self._rotations[key]
