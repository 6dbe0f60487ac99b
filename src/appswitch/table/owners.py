"""Stores the policy's [[owner]] entries, which reserve names for users and hosts, and the addresses of those names."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from ipaddress import IPv4Network
from typing import Any

import msgpack

from appswitch.model.identity import Claim
from appswitch.model.policy.owners import NO_OWNERS, Owner, Owners
from appswitch.model.policy.party import Party
from appswitch.table.claims import Claims
from appswitch.table.codec import pack, unpack
from appswitch.table.generations import Generations

_ENTRIES_KEY, _HELD_PREFIX = b"owners", b"owners-held/"


class StoredOwners:
    """Uses keys of the policy's `database` that released versions ignore. `claimant` is `PolicyTable.claimant`."""

    def __init__(
        self, database: Any, claims: Claims, generations: Generations, claimant: Callable[[str, int], Party]
    ) -> None:
        self._database, self._claims, self._generations, self._claimant = database, claims, generations, claimant
        self._packed: bytes | None = None
        self._entries = self._last = NO_OWNERS
        claims.on_settled = self._on_settled

    def read(self, txn: Any) -> Owners:
        """Return the owners. The same object is returned until the entries or the addresses change."""
        entries = self._read_entries(txn)
        held = self._read_held(txn) if entries else {}
        if self._last.entries is not entries.entries or self._last.held != held:
            self._last = entries.with_held(held)
        return self._last

    def title(self, txn: Any) -> str | None:
        """Return the title of the policy that the owners belong to, or None if a released version wrote the table."""
        packed = txn.get(_ENTRIES_KEY, db=self._database)
        return None if packed is None else str(unpack(packed)[0])

    def put(self, title: str, owners: Owners, txn: Any) -> bool:
        """Store the owners of the policy `title`. Return whether the entries changed."""
        before = self._read_entries(txn)
        txn.put(_ENTRIES_KEY, pack([title, str(owners.network), owners.entries]), db=self._database)
        if before.entries == owners.entries:
            return False
        for vip in self._read_held(txn):
            txn.delete(_HELD_PREFIX + vip, db=self._database)
        for vip in self._claims.all_vips(txn) if owners else ():
            self._on_settled(vip, self._claims.admitted(vip, txn), txn)
        return True

    def _read_entries(self, txn: Any) -> Owners:
        packed = txn.get(_ENTRIES_KEY, db=self._database)
        if packed is not None and packed != self._packed:
            title, network, entries = msgpack.unpackb(packed, use_list=False)
            self._entries = (
                Owners(list(map(Owner.from_fields, entries)), title, IPv4Network(network)) if entries else NO_OWNERS
            )
            self._packed = packed
        return NO_OWNERS if packed is None else self._entries

    def _read_held(self, txn: Any) -> dict[bytes, list[str]]:
        """Return the owned names that currently resolve to each address."""
        held, cursor = {}, txn.cursor(self._database)
        for key, value in cursor if cursor.set_range(_HELD_PREFIX) else ():
            if not key.startswith(_HELD_PREFIX):
                break
            held[key.removeprefix(_HELD_PREFIX)] = unpack(value)
        return held

    def _on_settled(self, vip: bytes, admitted: Sequence[Claim], txn: Any) -> None:
        """Update the owned names of a virtual IP after its claims have changed."""
        if not (owners := self._read_entries(txn)):
            return
        own_host = self._claims.own_name(txn)
        parties = (
            self._claimant("" if claim.host == own_host else claim.host, claim.uid)._replace(
                name=claim.name, address=vip
            )
            for claim in admitted
        )
        names = owners.names_to_hold(vip, parties)
        value = pack(names) if names else None
        if value == txn.get(_HELD_PREFIX + vip, db=self._database):
            return
        if value is None:
            txn.delete(_HELD_PREFIX + vip, db=self._database)
        else:
            txn.put(_HELD_PREFIX + vip, value, db=self._database)
        self._generations.all_changed(txn)  # it also affects clients that have this address
