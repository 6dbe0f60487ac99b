"""Changes the cluster's key ring for `appswitch key`, and merges the changes that other hosts make.

The ring is the set of shared keys. Its *primary* key encrypts, and all of them decrypt. Each host publishes the ring
that it uses (cluster.rows). A command returns once all live hosts have confirmed the change, so that a key encrypts
only after every host can decrypt with it. The reply names the hosts that did not confirm.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from appswitch.cluster.gossip.member import Member, MemberState
from appswitch.cluster.key_usage import KeyUsage, used_fraction
from appswitch.cluster.keys import new_secret
from appswitch.cluster.ring import KeyRefused, Ring, name_of

#: Seconds to wait for all live hosts to confirm a change.
CONFIRM_TIMEOUT = 10.0
_STATE_NAMES = {MemberState.ALIVE: "alive", MemberState.SUSPECT: "suspect", MemberState.DEAD: "failed"}


@dataclass(eq=False, repr=False)
class KeyChanges:
    ring: Ring
    _apply: Callable[[Ring], None]  # puts a changed ring into use on this host
    _rings: Mapping[str, Ring]  # the ring that each host, including this one, has confirmed
    _members: Callable[[], Iterable[Member]]
    _usage: KeyUsage
    _save_errors: Callable[[], Mapping[str, str]] = dict  # why other hosts cannot save their keys, by name
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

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
        """Perform `action`, wait for confirmations, and list the keys. An unsafe change raises KeyRefused.

        For "add", `key` is the secret in hex. For "use" and "remove", it is the key's name.
        """
        if action == "add":
            self._set(self.ring.add(bytes.fromhex(key)))
        elif action == "use":
            changed = self.ring.use(key)
            if not force:
                lagging = self._lagging_hosts(lambda ring: ring.has(key), only_live=True)
                self._refuse_if_lagging("do not have the key yet", lagging)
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
            if action == "list":
                return []
            return self._lagging_hosts(lambda ring: ring.merge(wanted) == ring, only_live=True)

        with suppress(TimeoutError):  # the rows name the hosts that did not confirm
            async with asyncio.timeout(CONFIRM_TIMEOUT):
                while unconfirmed_hosts():
                    self._changed.clear()
                    await self._changed.wait()
        # A host that missed `use` or `remove` lacks no key, so `missing` does not show it.
        rows = list(map(self._row, self.ring.names))
        if not (unconfirmed := unconfirmed_hosts()):
            return rows
        details: dict[str, object] = {"unconfirmed": [member.name for member in unconfirmed]}
        if causes := self._causes(unconfirmed):
            details["causes"] = causes
        return [row | details for row in rows]

    def _causes(self, lagging: list[Member]) -> list[str]:
        """Return the reasons that the first few of these hosts give for not confirming."""
        errors = self._save_errors()
        return [f"host {member.name} {errors[member.name]}" for member in lagging if member.name in errors][:5]

    async def renew(self) -> None:
        """Make a newer key the primary, adding one if necessary. Raises KeyRefused if a live host lacks it."""
        if (name := self.ring.newer_than_primary) is None:
            secret = new_secret()
            await self.answer("add", secret.hex(), force=False)
            name = name_of(secret)
        await self.answer("use", name, force=False)

    def _refuse_if_lagging(self, problem: str, lagging: list[Member]) -> None:
        """Raise KeyRefused if any hosts are lagging. `problem` completes a sentence that starts "hosts"."""
        if lagging:
            names = ", ".join(f"{member.name} ({_STATE_NAMES[member.state]})" for member in lagging[:5])
            more = f" and {len(lagging) - 5} more" if len(lagging) > 5 else ""
            remedy = "; ".join(self._causes(lagging)) or "bring them back first"
            raise KeyRefused(f"hosts {problem}: {names}{more}; {remedy}, or skip them with --force")

    def _row(self, name: str) -> dict[str, Any]:
        """Return a key's row of `appswitch key list`."""
        hosts = sum(member.state != MemberState.LEFT for member in self._members())
        missing = self._lagging_hosts(lambda ring: ring.has(name))
        return {
            "key": name,
            "primary": name == self.ring.primary,
            "worn": used_fraction(self._usage.count_of(name)),  # of the packets that a key may encrypt
            "hosts": hosts - len(missing),
            "of": hosts,
            "missing": [{"host": member.name, "state": _STATE_NAMES[member.state]} for member in missing],
        }

    def _lagging_hosts(self, is_current: Callable[[Ring], bool], *, only_live: bool = False) -> list[Member]:
        """Return the hosts whose ring is unknown or fails `is_current`. Hosts that have left never count."""
        return [
            member
            for member in self._members()
            if (member.reachable if only_live else member.state != MemberState.LEFT)
            and not ((ring := self._rings.get(member.name)) is not None and is_current(ring))
        ]
