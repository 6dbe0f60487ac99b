"""Changes the cluster's key ring for `appswitch key`, and merges the changes that other hosts make.

The ring is the set of shared keys. Its *primary* key encrypts, and all of them decrypt. Each host publishes the ring
that it uses (cluster.rows). A command returns once all live hosts have confirmed the change, so that a key encrypts
only after every host can decrypt with it. The reply names the hosts that did not confirm.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any

from appswitch.cluster.key_usage import KeyUsage, used_fraction
from appswitch.cluster.keys import new_secret
from appswitch.cluster.ring import KeyRefused, Ring, name_of
from appswitch.gossip.member import Member, MemberState

#: Seconds to wait for all live hosts to confirm a change.
CONFIRM_TIMEOUT = 10.0


class KeyChanges:
    """This host's key ring. `apply` is called to put a changed ring into use on this host.

    `rings` has the ring that each host, including this one, has confirmed. `members` returns all known members, and
    `usage` counts the packets that each key has encrypted.
    """

    def __init__(
        self,
        ring: Ring,
        apply: Callable[[Ring], None],
        rings: Mapping[str, Ring],
        members: Callable[[], Iterable[Member]],
        usage: KeyUsage,
    ) -> None:
        self.ring, self._usage = ring, usage
        self._apply, self._rings, self._members = apply, rings, members
        self._changed = asyncio.Event()

    def merge_ring(self, ring: Ring) -> None:
        self._set(self.ring.merge(ring))
        self.recheck()

    def recheck(self) -> None:
        """Wake the commands that wait for confirmations, because the members or their rings may have changed."""
        self._changed.set()

    def _set(self, ring: Ring) -> None:
        if ring != self.ring:
            self.ring = ring
            self._apply(ring)

    async def answer(self, action: str, key: str, *, force: bool) -> list[dict[str, Any]]:
        """Perform `action`, wait for confirmations, and return `rows`. Raises KeyRefused, changing nothing, if unsafe.

        For "add", `key` is the secret in hex. For "use" and "remove", it is the key's name.
        """
        if action == "add":
            self._set(self.ring.add(bytes.fromhex(key)))
        elif action == "use":
            changed = self.ring.use(key)
            if not force:
                self._refuse_if_lagging(
                    "do not have the key yet", self._lagging_hosts(lambda ring: ring.has(key), alive=True)
                )
            self._set(changed)
        elif action == "remove":
            changed = self.ring.remove(key)
            primary = self.ring.primary
            if not force:
                lagging = self._lagging_hosts(lambda ring: ring.primary == primary)
                self._refuse_if_lagging(f"do not encrypt with key {primary} yet, and could not rejoin", lagging)
            self._set(changed)
        wanted = self.ring

        def unconfirmed_hosts() -> list[Member]:
            return [] if action == "list" else self._lagging_hosts(lambda ring: ring.merge(wanted) == ring, alive=True)

        try:
            async with asyncio.timeout(CONFIRM_TIMEOUT):
                while unconfirmed_hosts():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            pass  # the rows name the hosts that did not confirm
        # A host that missed `use` or `remove` lacks no key, so `missing` does not show it.
        unconfirmed = [member.name for member in unconfirmed_hosts()]
        return [row | {"unconfirmed": unconfirmed} if unconfirmed else row for row in self.rows()]

    async def renew(self) -> None:
        """Make a newer key the primary, adding one if necessary. Raises KeyRefused if a live host lacks it."""
        if (name := self.ring.newer_than_primary) is None:
            secret = new_secret()
            await self.answer("add", secret.hex(), force=False)
            name = name_of(secret)
        await self.answer("use", name, force=False)

    @staticmethod
    def _refuse_if_lagging(problem: str, lagging: list[Member]) -> None:
        """Raise KeyRefused if any hosts are lagging. `problem` completes a sentence that starts "hosts"."""
        if lagging:
            names = ", ".join(f"{member.name} ({_STATE_NAMES[member.state]})" for member in lagging[:5])
            more = f" and {len(lagging) - 5} more" if len(lagging) > 5 else ""
            raise KeyRefused(f"hosts {problem}: {names}{more}; bring them back first, or skip them with --force")

    def rows(self) -> list[dict[str, Any]]:
        """Return a row for each key: its name, whether it is primary, its usage, and the hosts that lack it."""
        hosts = sum(member.state != MemberState.LEFT for member in self._members())
        rows = []
        for name in self.ring.names:
            missing = self._lagging_hosts(partial(Ring.has, name=name))
            rows.append(
                {
                    "key": name,
                    "primary": name == self.ring.primary,
                    "worn": used_fraction(self._usage.count_of(name)),
                    "hosts": hosts - len(missing),
                    "of": hosts,
                    "missing": [{"host": member.name, "state": _STATE_NAMES[member.state]} for member in missing],
                }
            )
        return rows

    def _lagging_hosts(self, is_current: Callable[[Ring], bool], *, alive: bool = False) -> list[Member]:
        """Return the hosts whose ring is unknown or fails `is_current`, among the `alive` or all that have not left."""
        return [
            member
            for member in self._members()
            if (member.reachable if alive else member.state != MemberState.LEFT)
            and not ((ring := self._rings.get(member.name)) is not None and is_current(ring))
        ]


_STATE_NAMES = {MemberState.ALIVE: "alive", MemberState.SUSPECT: "suspect", MemberState.DEAD: "failed"}
