"""Balancing for clients that are programs of this host."""

from __future__ import annotations

from collections.abc import Sequence

from appswitch.model.address import is_loopback
from appswitch.model.health import COMMAND
from appswitch.model.resolve import Reach
from appswitch.model.service import Service
from appswitch.peer.balancer import Balancer
from appswitch.trap.program import Program


class ProgramBalancer(Balancer):
    def order(self, reach: Reach, program: Program) -> Sequence[Service]:
        """For a program's connect()."""
        rows, check = reach.instances, program.options.health
        if check is not None and check.kind == COMMAND and is_loopback(reach.destination):
            # `curl localhost` is to check this instance, and no other
            rows = [row for row in rows if not row.remote and row.program == program.number] or rows
        # All can be drained only where a program reaches its own address (model.resolve).
        return self.order_for(rows, program.identity.vip, program.number) or rows
