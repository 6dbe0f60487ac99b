"""Joins the cluster through its seeds, the addresses of known members, at startup and for `appswitch join`.

A join is complete only when the cluster's policy is in force on this host, which the *gate* (policy_gate.py) awaits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from appswitch.model import tunnel
from appswitch.switch.membership import Address, Membership
from appswitch.switch.router.joining import JoinError, Unreachable, join, reconnect
from appswitch.switch.router.members import Members
from appswitch.switch.router.policy_gate import PolicyGate
from appswitch.switch.router.replication import Replication
from appswitch.switch.router.secure.member import SecureMember

#: Seconds for a second attempt through the tunnel. WireGuard repeats a lost handshake after 5 s.
_RETRY_TIMEOUT = 6.0


class ClusterJoiner:
    """The seeds of this host, and the steps to join through them. `spawn` runs a coroutine in the background."""

    def __init__(
        self,
        settings: Membership,
        members: Members,
        replication: Replication,
        gate: PolicyGate,
        spawn: Callable[[Coroutine[Any, Any, object]], None],
    ) -> None:
        self._settings, self._members, self._replication = settings, members, replication
        self._gate, self._spawn = gate, spawn
        self.seeds = list(settings.seeds)
        #: Set if gossip runs inside the tunnel of a secure cluster.
        self.tunnel: SecureMember | None = None

    def is_isolated(self) -> bool:
        """Return whether this host knows of other members but reaches none."""
        return bool(self.seeds) and not self._members.others()

    async def join(self, seeds: list[Address], *, rejoin: bool) -> None:
        """Join and await the policy, or raise JoinError. With `rejoin`, retry silent seeds in the background."""
        started_at = asyncio.get_running_loop().time()
        if self.tunnel:
            seeds = self.tunnel.seeds()
        try:
            if await self._contact(seeds, retry=self.tunnel is not None and not rejoin):
                self._replication.announce()
                await self._gate.require(started_at)
        except Unreachable:
            if not rejoin and self.tunnel:
                port = tunnel.port_beside(self._settings.gossip_port)
                raise JoinError(
                    f"no member answers through the tunnel: allow UDP to port {port} of the hosts, and all input on "
                    f"{tunnel.DEVICES}, then repeat this"
                ) from None
            if not rejoin:
                raise
            if new_seeds := [seed for seed in seeds if seed not in self.seeds]:
                self.seeds = [*self.seeds, *new_seeds]
                self._spawn(reconnect(self._members.node, new_seeds, self._replication.announce))

    async def _contact(self, seeds: list[Address], *, retry: bool) -> bool:
        """Try the seeds, twice with `retry`. Return False if this host is the only seed."""
        node, name = self._members.node, self._settings.name
        if retry:
            with suppress(Unreachable):
                return await join(node, seeds, name)
            return await join(node, seeds, name, _RETRY_TIMEOUT)
        return await join(node, seeds, name)

    async def reconnect(self) -> None:
        """Contact the members that this host knew before its restart, until gossip has found them all."""

        def on_attempt() -> None:
            self._members.lists_absent = True
            self._gate.seeds_tried()
            self._replication.announce()

        await reconnect(self._members.node, self.seeds, on_attempt)
        self._gate.seeds_tried()
