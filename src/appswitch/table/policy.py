"""Stores the compiled policy that is in force on this host, for all processes that make access decisions.

A policy's *owners* are its [[owner]] entries, which reserve names for users and hosts. The virtual IPs that such names
currently have are reserved too (*in use*). A *generation* is a number that changes with the data that it covers.
"""

import os
from collections.abc import Collection, Sequence
from functools import cache
from ipaddress import IPv4Network
from typing import Any

import msgpack

from appswitch.model.identity import Claim
from appswitch.model.policy.owners import NO_OWNERS, Owner, Owners
from appswitch.model.policy.party import Party
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.verdict import Access, Policy
from appswitch.table.claims import Claims
from appswitch.table.cluster.records import Records
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The kind of record that maps a host's user IDs to names.
USERS = "users"
#: The key, among USERS, of a record that every host has. Without it, that host's users are unknown.
PRESENT = ""
#: A kind for `changes`: established connections must be checked against the policy again.
CUT = "policy-cut"
#: Keys of the database. "head" holds [transaction ID, title, default action, line of the default].
_HEAD, _RULES = b"head", b"rules"
#: "owners" holds [title, virtual range, entries]. The prefix precedes an address.
_OWNERS, _IN_USE_PREFIX = b"owners", b"owners-held/"
_ADOPTED_FROM = b"adopted-from"
_REFUSED_HOSTS = b"refused-hosts"


class PolicyTable:
    def __init__(self, storage: TableStorage, records: Records, claims: Claims) -> None:
        self._storage, self._generations, self._records, self._claims = storage, storage.generations, records, claims
        self.database = storage.open(b"policy")
        self._access, self._access_generation, self._head = Access(), -1, None
        self._owners, self._owners_generation = NO_OWNERS, -1
        #: The last results of `_read_entries`, with the bytes that it parsed, and of `_read_owners`.
        self._packed_entries: bytes | None = None
        self._entries = self._entries_with_names = NO_OWNERS
        records.in_transaction[USERS] = storage.generations.all_changed
        claims.on_settled = self._update_names_in_use

    def access(self) -> Access:
        """Return the current `Access`. It is cached until the policy or an input changes, so this takes 1 or 2 µs."""
        with self._storage.begin() as txn:
            generation = self._generations.of_all(txn)
            if generation != self._access_generation:
                policy, head = self._access.policy, txn.get(_HEAD, db=self.database)
                if head != self._head:
                    _, title, *default = unpack(head)
                    policy = Policy(title, RuleIndex(txn.get(_RULES, db=self.database)), *default)
                policy = policy and policy._replace(owners=self._read_owners(txn))
                self._access = Access(policy, self._host(txn), cache(self._user_name), self._refused_hosts(txn))
                self._access_generation, self._head = generation, head
        return self._access

    def owners(self) -> Owners:
        """Return the policy's owners without loading its rules. They are cached until they change."""
        with self._storage.begin() as txn:
            generation = self._generations.of_all(txn)
            if generation != self._owners_generation:
                self._owners, self._owners_generation = self._read_owners(txn), generation
        return self._owners

    def adopted_from(self) -> str | None:
        """Return the ID of the policy that adopted programs last ran under, or "" if there was none.

        The result is None once any `--cut` that they have missed since then is done.
        """
        with self._storage.begin() as txn:
            value = txn.get(_ADOPTED_FROM, db=self.database)
        return None if value is None else str(unpack(value))

    def set_adopted_from(self, id_: str | None) -> None:
        with self._storage.transaction() as txn:
            put_or_delete(txn, self.database, _ADOPTED_FROM, None if id_ is None else pack(id_))

    def set_refused_hosts(self, hosts: Collection[str]) -> None:
        """Deny the clients of these hosts, whose releases are incompatible. Raises OSError if the disk is full."""
        with self._storage.begin() as txn:
            if self._refused_hosts(txn) == set(hosts):
                return
        with self._storage.transaction() as txn:
            txn.put(_REFUSED_HOSTS, pack(list(hosts)), db=self.database)
            self._generations.all_changed(txn)

    def _refused_hosts(self, txn: Any) -> frozenset[str]:
        packed = txn.get(_REFUSED_HOSTS, db=self.database)
        return frozenset(() if packed is None else unpack(packed))

    def claimant(self, host: str, uid: int) -> Party:
        """Return the party that owners check for a user of a host ("" for this one)."""
        return Party(uid=uid, user=self._user_name(host, uid), host=host or self.host())

    def host(self) -> str:
        """Return the name by which the policy selects this host."""
        with self._storage.begin() as txn:
            return self._host(txn)

    def put(self, title: str, rules: bytes, default: str, default_line: int, owners: Owners = NO_OWNERS) -> bool:
        """Enforce `rules`, from `compile_rules`. Return False if unchanged. Raises OSError if the disk is full."""
        with self._storage.transaction() as txn:
            if not self._put_owners(title, owners, txn) and txn.get(_RULES, db=self.database) == rules:
                _, *head = unpack(txn.get(_HEAD, db=self.database))
                if head == [title, default, default_line]:
                    return False
            txn.put(_HEAD, pack([txn.id(), title, default, default_line]), db=self.database)
            txn.put(_RULES, rules, db=self.database)
            self._generations.all_changed(txn)
        return True

    def _host(self, txn: Any) -> str:
        return self._claims.own_name(txn) or os.uname().nodename.partition(".")[0]

    def _user_name(self, host: str, uid: int) -> str | None:
        name = self._records.get(USERS, str(uid), host)
        return name if isinstance(name, str) else None

    def _read_owners(self, txn: Any) -> Owners:
        """Return the owners. The same object is returned until the entries or the addresses in use change."""
        entries = self._read_entries(txn)
        names_in_use = self._read_names_in_use(txn) if entries else {}
        if (
            self._entries_with_names.entries is not entries.entries
            or self._entries_with_names.names_in_use != names_in_use
        ):
            self._entries_with_names = entries.with_names_in_use(names_in_use)
        return self._entries_with_names

    def _put_owners(self, title: str, owners: Owners, txn: Any) -> bool:
        """Store the owners of the policy `title`. Return whether the entries changed."""
        before = self._read_entries(txn)
        entries = [entry.stored_fields() for entry in owners.entries]
        txn.put(_OWNERS, pack([title, str(owners.network), entries]), db=self.database)
        if before.entries == owners.entries:
            return False
        for vip in self._read_names_in_use(txn):
            txn.delete(_IN_USE_PREFIX + vip, db=self.database)
        for vip in self._claims.all_vips(txn) if owners else ():
            self._update_names_in_use(vip, self._claims.admitted(vip, txn), txn)
        return True

    def _read_entries(self, txn: Any) -> Owners:
        packed = txn.get(_OWNERS, db=self.database)
        if packed is not None and packed != self._packed_entries:
            title, network, entries = msgpack.unpackb(packed, use_list=False)
            self._entries = (
                Owners(list(map(Owner.from_fields, entries)), title, IPv4Network(network)) if entries else NO_OWNERS
            )
            self._packed_entries = packed
        return NO_OWNERS if packed is None else self._entries

    def _read_names_in_use(self, txn: Any) -> dict[bytes, list[str]]:
        """Return the owned names that currently resolve to each address."""
        stored = with_prefix(txn, self.database, _IN_USE_PREFIX)
        return {key.removeprefix(_IN_USE_PREFIX): unpack(value) for key, value in stored}

    def _update_names_in_use(self, vip: bytes, admitted: Sequence[Claim], txn: Any) -> None:
        """Update the owned names of a virtual IP, after the programs that validly claim it have changed."""
        if not (owners := self._read_entries(txn)):
            return
        own_host, parties = self._claims.own_name(txn), []
        for claim in admitted:
            user = self.claimant("" if claim.host == own_host else claim.host, claim.uid)
            parties.append(user._replace(name=claim.name, address=vip))
        names = owners.names_to_reserve(vip, parties)
        value = pack(names) if names else None
        if value != txn.get(_IN_USE_PREFIX + vip, db=self.database):
            put_or_delete(txn, self.database, _IN_USE_PREFIX + vip, value)
            self._generations.all_changed(txn)  # it also affects clients that have this address
