"""Applies the cluster's key ring, the shared secrets that encrypt ("seal") packets between hosts, on this host.

Gossip uses a new ring immediately. The supervisor (the parent process) saves it, passes it to the other processes, and
confirms it. Only then does this host announce the ring to the others. A key may seal only a limited number of packets.
The count so far is its *wear*, which the supervisor saves too; `KeyRenewal` replaces a key before the limit.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from appswitch.channel import messages
from appswitch.channel.codec import Message
from appswitch.cluster import keys
from appswitch.cluster.key_usage import KeyUsage
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.ring import KeyRefused, Ring
from appswitch.gossip.member import MemberState
from appswitch.gossip.node import Node
from appswitch.model.event import of_keys
from appswitch.switch.membership import Membership
from appswitch.switch.router.key_changes import KeyChanges
from appswitch.switch.router.key_renewal import KeyRenewal
from appswitch.switch.router.members import Members
from appswitch.switch.router.replication import Replication
from appswitch.switch.router.secure.trust import Trust
from appswitch.table import events

log = logging.getLogger("appswitch.router")


class ClusterKeys:
    """Connects `KeyChanges` and `KeyRenewal` to gossip, to replication and, through `send`, to the supervisor."""

    def __init__(
        self,
        settings: Membership,
        table_path: str,
        mirror: Mirror,
        members: Members,
        replication: Replication,
        send: Callable[[Message], None],
        is_isolated: Callable[[], bool],
    ) -> None:
        self._host, self._table_path, self._key_names = settings.name, table_path, settings.ring.names
        self._mirror, self._replication, self._send = mirror, replication, send
        #: Set when gossip has started.
        self.node: Node | None = None
        usage = KeyUsage(settings.wear)
        self.changes = KeyChanges(settings.ring, self._apply, mirror.rings, members.all, usage)
        self.renewal = KeyRenewal(
            usage,
            self.changes,
            sealed=lambda: members.node.sealed,
            hosts=lambda: sum(member.state != MemberState.LEFT for member in members.node.members()),
            is_isolated=is_isolated,
            save=lambda counts: send(messages.WearChanged(counts)),
            broadcast=lambda key, count: replication.broadcast(mirror.set_key_usage(key, count)),
        )

    def gossip_keys(self) -> tuple[bytes, ...]:
        """Derive the gossip's encryption keys from the ring's secrets."""
        return tuple(keys.derive(secret, keys.GOSSIP) for secret in self.changes.ring.secrets)

    def adopt(self, ring: Ring) -> None:
        """Replace the ring with the one that an admin sent at enrollment, before gossip starts."""
        self.changes.ring, self._key_names = ring, ring.names
        self._send(messages.RingChanged(ring.document()))

    def on_confirmed(self, ring: Ring) -> None:
        """Announce a ring that every process of this host now uses."""
        if self._mirror.rings.get(self._host) != ring:
            self._replication.broadcast(self._mirror.set_ring(ring))
            self.changes.recheck()

    async def answer(self, request: messages.KeyRequest, trust: Trust) -> None:
        """Carry out `appswitch key`, and send the reply to the supervisor."""
        try:
            if error_text := trust.removal_error():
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
