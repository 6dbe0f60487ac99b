"""What the members of the cluster tell each other of their rows: the gossip's delegate, around the mirror.

Here the replica's messages meet the gossip, the table and the clock. Everything happens in the router's loop.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
import socket
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from appswitch.cluster import replica
from appswitch.cluster.mirror import Mirror
from appswitch.cluster.repair import Repair
from appswitch.gossip import sync_messages
from appswitch.gossip.member import Member, MemberEvent
from appswitch.gossip.node import Node
from appswitch.table import poke

log = logging.getLogger("appswitch.router")

#: Seconds after a poke until everything is compared, for what other pokes may have failed to tell.
_COMPARE = 1.0
#: Seconds between attempts to write rows into a full table.
_RETRY_INTERVAL = 1.0
_DATAGRAM = 1 << 16


class Replication:
    """`refuse` counts what was not right, `start` begins work in the loop; `changed` is told of members, after the
    replica.
    """

    node: Node

    def __init__(
        self,
        mirror: Mirror,
        others: Callable[[], list[Member]],
        refuse: Callable[[], None],
        start: Callable[[Coroutine[Any, Any, object]], None],
        changed: Callable[[Member, MemberEvent], None],
    ) -> None:
        self._mirror, self._others, self._refuse, self._start, self._changed = mirror, others, refuse, start, changed
        self._writing = self._comparing = self._retrying = False
        #: Whether another member's state has been received.
        self.has_merged = False
        #: Called after received rows have been written.
        self.on_written: Callable[[], None] = lambda: None
        self._repair = Repair(mirror.replica, random.Random(), lambda: [member.name for member in others()])
        self._repair_timer: asyncio.TimerHandle | None = None
        self._first_news: list[bytes] = []  # what was told to nobody yet
        self._first_epoch = 0

    def begin(self) -> None:
        """Find what this host has to tell."""
        self._first_news, self._first_epoch = self._mirror.publish_all(), self._mirror.replica.epoch

    def announce(self) -> None:
        """Have everybody know our rows, or ask for those that are missing there."""
        if self._mirror.replica.epoch == self._first_epoch:
            self.spread(self._first_news)  # to those who know nothing of this host it is all they need
        if self._others():
            self._first_news = []
        self.spread(self._mirror.publish_all() or [self._mirror.replica.head()])

    def known_hosts(self) -> list[str]:
        """The other live members whose rows have been received."""
        return [member.name for member in self._others() if self._mirror.replica.known(member.name)]

    def unrestrict(self) -> None:
        """Send and write the rows that `Mirror.restrict` held back."""
        self._mirror.unrestrict(self.known_hosts())
        self.announce()
        self._write()

    def expel(self, host: str) -> None:
        """Forget a host's rows, and its numbers: another may join under its name."""
        self._mirror.gone(host)
        self._repair.gone(host)
        self._mirror.replica.forget(host)
        self._write()

    def disinherit(self) -> None:
        """The rows of hosts that have not been heard of since the start go."""
        self._mirror.drop_inherited()
        self._write()

    # the table -------------------------------------------------------------------------------------------

    def on_poke(self, pokes: socket.socket) -> None:
        """What was changed is told at once; in a moment everything is compared, for a poke may have been lost."""
        found: list[bytes] = []
        try:
            while len(found) < poke.MAX_KEYS:
                found += poke.read(pokes.recv(_DATAGRAM))
        except BlockingIOError:
            pass
        except ValueError:
            self._refuse()
        self.spread(self._mirror.publish_changes(dict.fromkeys(found)))
        if not self._comparing:
            self._comparing = True
            asyncio.get_running_loop().call_later(_COMPARE, self._compare)

    def _compare(self) -> None:
        self._comparing = False
        self.spread(self._mirror.publish_all())

    def _write(self) -> None:
        if not self._writing:
            self._writing = True
            self._start(self._write_all())

    async def _write_all(self) -> None:
        try:
            while self._mirror.write():
                await asyncio.sleep(0)
        finally:
            self._writing = False
        if not (self._mirror.is_written or self._retrying):
            self._retrying = True
            asyncio.get_running_loop().call_later(_RETRY_INTERVAL, self._retry)
        self.on_written()

    def _retry(self) -> None:
        self._retrying = False
        self._mirror.retry()
        self._write()

    # the gossip's delegate -------------------------------------------------------------------------------

    def user_message(self, payload: bytes) -> None:
        try:
            self.spread(self._mirror.on_broadcast(payload), relay=True)
        except replica.Malformed as error:
            self._malformed(error)
        self._follow()

    def local_state(self, join: bool) -> bytes:
        return self._mirror.replica.states()

    def merge_state(self, state: bytes, join: bool) -> None:
        try:
            self.spread(self._mirror.merge(state))
            self.has_merged = True
        except replica.Malformed as error:
            self._malformed(error)
        self._follow()

    def versions(self) -> Mapping[str, bytes]:
        return self._mirror.replica.versions()

    def part(self, wanted: Mapping[str, bytes]) -> bytes:
        return self._mirror.replica.part(wanted)

    def on_peer_versions(self, versions: Mapping[str, bytes]) -> None:
        try:
            self.spread(self._mirror.on_peer_versions(versions))
        except replica.Malformed as error:
            self._malformed(error)
        self._follow()

    def member_changed(self, member: Member, event: MemberEvent) -> None:
        log.info("member %s (%s) %s", member.name, member.address, event.value)
        if event is MemberEvent.JOINED:
            self._mirror.alive(member.name)
            if sync_messages.is_supported(member.meta):  # else it has no rows
                self._repair.joined(member.name, asyncio.get_running_loop().time())
        elif event in (MemberEvent.LEFT, MemberEvent.FAILED):
            self._mirror.gone(member.name)
            self._repair.gone(member.name)
        self._follow()
        self._changed(member, event)

    def _malformed(self, error: Exception) -> None:
        self._refuse()
        log.warning("rejected a member's update: %s", error)

    def spread(self, broadcasts: list[bytes], *, relay: bool = False) -> None:
        """Have all members know this."""
        for payload in broadcasts:
            try:
                self.node.broadcast(payload, relay=relay)
            except ValueError as error:
                self._malformed(error)

    def _follow(self) -> None:
        """After whatever came in: write it, and see to what is missing."""
        self._write()
        self._repair.check(asyncio.get_running_loop().time())
        self._arm_repair()

    def _arm_repair(self) -> None:
        due, timer = self._repair.due(), self._repair_timer
        if due == math.inf or (timer is not None and timer.when() <= due):
            return
        if timer is not None:
            timer.cancel()
        self._repair_timer = asyncio.get_running_loop().call_at(due, self._on_repair)

    def _on_repair(self) -> None:
        self._repair_timer = None
        for ask in self._repair.tick(asyncio.get_running_loop().time()):
            self._start(self.node.fetch(ask.member, ask.wanted) if ask.wanted else self.node.sync(ask.member))
        self._arm_repair()
