"""Applies the cluster's key ring, the shared secrets that encrypt ("seal") packets between hosts, on this host.

Gossip uses a new ring immediately. The supervisor (the parent process) saves it, passes it to the other processes, and
confirms it. Only then does this host announce the ring to the others.

A key may safely seal only a limited number of packets (cluster/key_usage.py), so the primary key is rotated before
that. The old one stays in the ring for decryption, so that hosts that were down, and issued join tokens, still work.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from appswitch.cluster import keys
from appswitch.cluster.gossip.node import Node
from appswitch.cluster.key_usage import LIMIT, RENEWAL, KeyUsage, rotation_delay
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import KeyRefused, Ring
from appswitch.cluster.router.extension import ClusterSecurity
from appswitch.cluster.router.key_changes import KeyChanges
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Membership
from appswitch.cluster.router.replication import Replication
from appswitch.control.channel import messages
from appswitch.control.channel.codec import Message
from appswitch.model.telemetry.event import of_keys
from appswitch.table.store import Table
from appswitch.table.telemetry import events

log = logging.getLogger("appswitch.router")

#: Seconds between checks of the key's usage.
_POLL_INTERVAL = 1.0
#: Seconds until a failed rotation is retried.
_RETRY_INTERVAL = 60.0


class ClusterKeys:
    """Connects `KeyChanges` to gossip, to replication and, through `send`, to the supervisor."""

    def __init__(
        self,
        settings: Membership,
        table: Table,
        mirror: Mirror,
        members: Members,
        replication: Replication,
        send: Callable[[Message], None],
    ) -> None:
        self._host = settings.name
        self._table_path = table.directory
        self._key_names = settings.ring.names
        self._mirror = mirror
        self._members = members
        self._replication = replication
        self._send = send
        #: Set when gossip has started.
        self.node: Node | None = None
        self._usage = KeyUsage(settings.wear)  # "wear" is the stored name of the packet counts
        self._counted = 0  # how many of the packets that gossip has sealed are already in `_usage`
        self.changes = KeyChanges(
            settings.ring, self._apply, mirror.rings, members.all, self._usage, table.records.save_errors
        )

    def gossip_keys(self) -> tuple[bytes, ...]:
        return tuple(keys.derive(secret, keys.GOSSIP) for secret in self.changes.ring.secrets)

    def adopt(self, ring: Ring) -> None:
        """Replace the ring with the one that an admin sent at enrollment, before gossip starts."""
        self.changes.ring = ring
        self._key_names = ring.names
        self._send(messages.RingChanged(ring.document()))

    def on_confirmed(self, ring: Ring) -> None:
        """Announce a ring that every process of this host now uses."""
        if self._mirror.rings.get(self._host) != ring:
            self._replication.broadcast(self._mirror.set_ring(ring))
            self.changes.recheck()

    async def answer(self, request: messages.KeyRequest, security: ClusterSecurity) -> None:
        """Carry out `appswitch key`, and send the reply to the supervisor."""
        try:
            if error_text := security.removal_error():
                raise KeyRefused(error_text)
            rows = await self.changes.answer(request.action, request.key, force=request.force)
            reply: dict[str, Any] = {"ok": True, "result": rows}
        except KeyRefused as error:
            reply = {"ok": False, "error": str(error)}
        self._send(messages.KeyReply(request.number, reply))

    def _apply(self, ring: Ring) -> None:
        """Start to use a changed ring in gossip, and pass it to the supervisor."""
        log.info("the cluster's keys: %s; the first is primary", ", ".join(ring.names))
        events.add(self._table_path, of_keys(self._key_names, ring.names))
        self._key_names = ring.names
        if self.node is not None:
            self.node.set_keys(self.gossip_keys())
        self._send(messages.RingChanged(ring.document()))

    async def keep_rotating(self, is_isolated: Callable[[], bool]) -> None:
        """Rotate the key whenever that is due. `is_isolated` tells if this host knows members but reaches none."""
        loop = asyncio.get_running_loop()
        next_try = 0.0
        grace_until = loop.time() + _RETRY_INTERVAL
        due_since = loop.time()
        while True:
            self._update_usage()
            in_grace = is_isolated() and loop.time() < grace_until  # it may still find the others
            if in_grace or not self._is_rotation_due():
                due_since = loop.time()
            elif loop.time() >= max(next_try, due_since + self._rotation_delay()):
                await self._rotate(is_isolated=is_isolated())
                next_try = loop.time() + _RETRY_INTERVAL
            await asyncio.sleep(_POLL_INTERVAL)

    def merge_usage(self, key: str, count: int) -> None:
        if self.changes.ring.has(key):
            self._usage.merge(key, count)

    def _update_usage(self) -> None:
        """Add the packets sealed since the last call, and save or broadcast the counts if that is due."""
        ring = self.changes.ring
        node = self._members.node
        hosts = node.live_count + len(self._members.failed())
        self._usage.add(ring.primary, node.sealed - self._counted, hosts)
        self._counted = node.sealed
        if (counts := self._usage.to_save(hosts)) is not None:
            self._send(messages.KeyUsageChanged({name: count for name, count in counts.items() if ring.has(name)}))
        if (count := self._usage.to_broadcast(ring.primary)) is not None:
            self._replication.broadcast(self._mirror.set_key_usage(ring.primary, count))

    def _is_rotation_due(self) -> bool:
        return self._usage.count_of(self.changes.ring.primary) >= RENEWAL

    def _rotation_delay(self) -> float:
        return rotation_delay(self._host, (member.name for member in self._members.others()))

    async def _rotate(self, *, is_isolated: bool) -> None:
        old_key = self.changes.ring.primary
        try:
            if is_isolated:
                raise KeyRefused("no other host of the cluster is up")
            await self.changes.renew()
            log.info("key %s has reached its usage limit, and was rotated", old_key)
        except KeyRefused as error:
            log.warning(
                "key %s has used %d %% of its encryption limit, and could not be rotated (%s): fix that, or "
                "rotate it with `appswitch key add`, then `appswitch key use`",
                old_key,
                100 * self._usage.count_of(old_key) // LIMIT,
                error,
            )
