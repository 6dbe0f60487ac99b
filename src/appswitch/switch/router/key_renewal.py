"""The cluster's key seals so many packets and no more: they are counted, and another key comes in time.

The key that was replaced still opens, so that hosts that were away, and tokens that were given out, get in as before.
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

_LOOK = 1.0
#: All hosts find out at about the same time: each waits for a part of so many seconds, and then one has done it.
_TURN = 5.0
#: Seconds until it is tried again.
_AGAIN = 60.0


class KeyRenewal:
    """`sealed`: how many packets this host has sealed since its start; `hosts`: how many there are.

    `apart`: whether this host knows that there are others, and sees none; `keep` and `tell`: see `Wear`.
    """

    def __init__(
        self,
        wear: KeyUsage,
        key_changes: KeyChanges,
        sealed: Callable[[], int],
        hosts: Callable[[], int],
        apart: Callable[[], bool],
        keep: Callable[[dict[str, int]], None],
        tell: Callable[[str, int], None],
    ) -> None:
        self._wear, self._key_changes, self._sealed, self._hosts = wear, key_changes, sealed, hosts
        self._apart, self._keep, self._tell = apart, keep, tell
        self._counted = 0

    async def run(self) -> None:
        """Attend to it from now on."""
        loop = asyncio.get_running_loop()
        next_try, alone_until = 0.0, loop.time() + _AGAIN
        while True:
            self._count()
            soon = self._apart() and loop.time() < alone_until  # it has just begun to look for the others
            if self._is_due() and loop.time() >= next_try and not soon:
                await asyncio.sleep(random.uniform(0, _TURN))
                if self._is_due():
                    await self._renew()
                next_try = loop.time() + _AGAIN
            await asyncio.sleep(_LOOK)

    def heard(self, key: str, count: int) -> None:
        """Another host has counted so many packets of a key."""
        if self._key_changes.ring.has(key):
            self._wear.merge(key, count)

    def _count(self) -> None:
        key, hosts, sealed = self._key_changes.ring.primary, self._hosts(), self._sealed()
        self._wear.add(key, sealed - self._counted, hosts)
        self._counted = sealed
        if (kept := self._wear.to_save(hosts)) is not None:
            self._keep({name: count for name, count in kept.items() if self._key_changes.ring.has(name)})
        if (count := self._wear.to_broadcast(key)) is not None:
            self._tell(key, count)

    def _is_due(self) -> bool:
        return self._wear.count_of(self._key_changes.ring.primary) >= RENEWAL

    async def _renew(self) -> None:
        worn = self._key_changes.ring.primary
        try:
            if self._apart():
                raise KeyRefused("no other host of the cluster is up")
            await self._key_changes.renew()
            log.info("key %s has reached its usage limit, and was rotated", worn)
        except KeyRefused as error:
            log.warning(
                "key %s has used %d %% of its encryption limit, and could not be rotated (%s): fix that, or "
                "rotate it with `appswitch key add`, then `appswitch key use`",
                worn,
                100 * self._wear.count_of(worn) // LIMIT,
                error,
            )
