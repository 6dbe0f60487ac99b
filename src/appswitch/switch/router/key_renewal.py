"""Rotates the cluster's primary key automatically, before it reaches the limit of packets that it may safely encrypt.

cluster/key_usage.py estimates the count. The old key stays in the ring for decryption, so that hosts that were down,
and join tokens that were already issued, still work.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable

from appswitch.cluster.key_usage import LIMIT, RENEWAL, KeyUsage
from appswitch.cluster.ring import KeyRefused
from appswitch.switch.router.key_changes import KeyChanges

log = logging.getLogger("appswitch.router")

_POLL_INTERVAL = 1.0
#: All hosts reach the limit at about the same time. Each waits a random part of these seconds, so that one goes first.
_MAX_JITTER = 5.0
#: Seconds until a failed rotation is retried.
_RETRY_INTERVAL = 60.0


class KeyRenewal:
    """Counts the packets that this host encrypts, and rotates the key when that is due.

    `sealed` returns this host's count since its start, and `hosts` the size of the cluster. `is_isolated` returns
    whether this host knows of other members but reaches none. `save` and `broadcast` take the counts of `KeyUsage`.
    """

    def __init__(
        self,
        usage: KeyUsage,
        key_changes: KeyChanges,
        sealed: Callable[[], int],
        hosts: Callable[[], int],
        is_isolated: Callable[[], bool],
        save: Callable[[dict[str, int]], None],
        broadcast: Callable[[str, int], None],
    ) -> None:
        self._usage, self._key_changes, self._sealed, self._hosts = usage, key_changes, sealed, hosts
        self._is_isolated, self._save, self._broadcast = is_isolated, save, broadcast
        self._counted = 0

    async def run(self) -> None:
        """Check the key's usage periodically, until cancelled."""
        loop = asyncio.get_running_loop()
        next_try, grace_until = 0.0, loop.time() + _RETRY_INTERVAL
        while True:
            self._update_usage()
            in_grace = self._is_isolated() and loop.time() < grace_until  # it may still find the others
            if self._is_due() and loop.time() >= next_try and not in_grace:
                await asyncio.sleep(random.uniform(0, _MAX_JITTER))
                if self._is_due():
                    await self._renew()
                next_try = loop.time() + _RETRY_INTERVAL
            await asyncio.sleep(_POLL_INTERVAL)

    def merge_count(self, key: str, count: int) -> None:
        if self._key_changes.ring.has(key):
            self._usage.merge(key, count)

    def _update_usage(self) -> None:
        """Add the packets sealed since the last call, and save or broadcast the counts if that is due."""
        key, hosts, sealed = self._key_changes.ring.primary, self._hosts(), self._sealed()
        self._usage.add(key, sealed - self._counted, hosts)
        self._counted = sealed
        if (counts := self._usage.to_save(hosts)) is not None:
            self._save({name: count for name, count in counts.items() if self._key_changes.ring.has(name)})
        if (count := self._usage.to_broadcast(key)) is not None:
            self._broadcast(key, count)

    def _is_due(self) -> bool:
        return self._usage.count_of(self._key_changes.ring.primary) >= RENEWAL

    async def _renew(self) -> None:
        old_key = self._key_changes.ring.primary
        try:
            if self._is_isolated():
                raise KeyRefused("no other host of the cluster is up")
            await self._key_changes.renew()
            log.info("key %s has reached its usage limit, and was rotated", old_key)
        except KeyRefused as error:
            log.warning(
                "key %s has used %d %% of its encryption limit, and could not be rotated (%s): fix that, or "
                "rotate it with `appswitch key add`, then `appswitch key use`",
                old_key,
                100 * self._usage.count_of(old_key) // LIMIT,
                error,
            )
