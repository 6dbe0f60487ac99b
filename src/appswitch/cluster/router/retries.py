"""Keeps trying the failed and missing hosts, so that the cluster merges soon after any partition or power cut.

An attempt is one ping by TCP, which a host can answer even if this one has missed a change of the key. States are
exchanged only with a host that has answered.
"""

import asyncio
import random
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any

from appswitch.cluster.gossip.member import Member
from appswitch.cluster.gossip.refused import GossipRefused
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Address

#: The seconds between rounds, and how many failed and how many missing hosts a round tries.
INTERVAL = 2.0
HOSTS_PER_ROUND = 5
#: About this many members take part in a round, however large the cluster is.
_MEMBERS_PER_ROUND = 10
#: Seconds for a ping. A host that returns meanwhile gets one of the repeated SYNs.
_TIMEOUT = 3.5


class RetryOrder:
    """Lets a changing set of hosts take turns. Each member begins elsewhere, so together they soon try all."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._queue: list[Address] = []

    def take(self, addresses: Iterable[Address]) -> list[Address]:
        """Return the addresses for one round: new ones first, and then those that have waited longest."""
        wanted = set(addresses)
        queue = sorted(wanted.difference(self._queue))
        self._rng.shuffle(queue)
        queue += [address for address in self._queue if address in wanted]
        self._queue = queue[HOSTS_PER_ROUND:] + queue[:HOSTS_PER_ROUND]
        return queue[:HOSTS_PER_ROUND]


class Retries:
    """`spawn` runs a coroutine in the background, and `on_merged` is called after each exchange of states."""

    def __init__(
        self, members: Members, spawn: Callable[[Coroutine[Any, Any, object]], None], on_merged: Callable[[], None]
    ) -> None:
        self._members = members
        self._spawn = spawn
        self._on_merged = on_merged
        self._in_progress: set[Address] = set()

    async def run(self, stopping: asyncio.Event) -> None:
        rng = random.Random()
        # The two lists take turns separately, so that hosts which were retired long ago delay no recovery.
        lists = (self._members.failed, RetryOrder(rng)), (self._members.missing, RetryOrder(rng))
        while True:
            await asyncio.sleep(INTERVAL)
            if stopping.is_set():
                return
            if rng.random() * self._members.node.live_count > _MEMBERS_PER_ROUND:
                continue
            skipped = self._in_progress | self._live_addresses()
            for hosts, order in lists:
                for address in order.take(_addresses(hosts())):
                    if address not in skipped:
                        self._in_progress.add(address)
                        self._spawn(self._try(address))

    def _live_addresses(self) -> set[Address]:
        return _addresses([self._members.node.local, *self._members.others()])

    async def _try(self, address: Address) -> None:
        node = self._members.node
        try:
            if await node.ping(address, _TIMEOUT) and address not in self._live_addresses():
                with suppress(GossipRefused):  # gossip counts the reason, and a later round tries again
                    await node.join([address])
                    self._on_merged()
        finally:
            self._in_progress.discard(address)


def _addresses(members: Iterable[Member]) -> set[Address]:
    return {(member.address, member.port) for member in members}
