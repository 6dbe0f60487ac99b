"""Stores the compiled policy that is in force on this host, for all processes that make access decisions."""

from __future__ import annotations

import os
from collections.abc import Collection
from functools import cache
from typing import Any

from appswitch.model import capabilities
from appswitch.model.policy.owners import NO_OWNERS, Owners
from appswitch.model.policy.party import Party
from appswitch.model.policy.rule_index import RuleIndex
from appswitch.model.policy.verdict import Access, Policy
from appswitch.table.claims import Claims
from appswitch.table.codec import pack, unpack
from appswitch.table.generations import Generations
from appswitch.table.owners import StoredOwners
from appswitch.table.records import Records
from appswitch.table.writing import TableWriter

#: The kind of record that maps a host's user IDs to names.
USERS = "users"
#: The key, among USERS, of a host's capabilities. 0.2.0 takes any value there to mean that the host knows policies.
#: With one record for both, a host is never mistaken for 0.2.0 while its records arrive or await its policy sync.
CAPABILITIES = ""
#: A kind for `changes`: established connections must be checked against the policy again.
CUT = "policy-cut"
_HEAD, _RULES = b"head", b"rules"


class PolicyTable:
    def __init__(
        self,
        env: Any,
        writer: TableWriter,
        generations: Generations,
        records: Records,
        claims: Claims,
        *,
        create: bool,
    ) -> None:
        self._env, self._writer, self._generations = env, writer, generations
        self._records, self._own_name = records, claims.own_name
        self.database = env.open_db(b"policy", create=create)
        self._access, self._access_generation, self._head = Access(), -1, None
        self._stored_owners = StoredOwners(self.database, claims, generations, self.claimant)
        self._owners, self._owners_generation = NO_OWNERS, -1
        records.in_transaction[USERS] = generations.all_changed

    def access(self) -> Access:
        """Return the current `Access`. It is cached until the policy or an input changes, so this takes 1 or 2 µs."""
        with self._env.begin() as txn:
            generation = self._generations.of_all(txn)
            if generation != self._access_generation:
                policy, head = self._access.policy, txn.get(_HEAD, db=self.database)
                if head != self._head:
                    _, title, *default = unpack(head)
                    policy = Policy(title, RuleIndex(txn.get(_RULES, db=self.database)), *default)
                policy = policy and policy._replace(owners=self._stored_owners.read(txn))
                self._access = Access(policy, self._host(txn), cache(self._user_name), cache(self.capabilities))
                self._access_generation, self._head = generation, head
        return self._access

    def owners(self) -> Owners:
        """Return the policy's owners without loading its rules. They are cached until they change."""
        with self._env.begin() as txn:
            generation = self._generations.of_all(txn)
            if generation != self._owners_generation:
                self._owners, self._owners_generation = self._stored_owners.read(txn), generation
        return self._owners

    def lacks_owners(self) -> bool:
        """Return whether the policy was stored, before an upgrade, by a release that ignores owners."""
        with self._env.begin() as txn:
            head = txn.get(_HEAD, db=self.database)
            return head is not None and unpack(head)[1] != self._stored_owners.title(txn)

    def claimant(self, host: str, uid: int) -> Party:
        """Return the party that owners check for a user of a host ("" for this one)."""
        return Party(uid=uid, user=self._user_name(host, uid), host=host or self.host())

    def host(self) -> str:
        """Return the name by which the policy selects this host."""
        with self._env.begin() as txn:
            return self._host(txn)

    def put(self, title: str, rules: bytes, default: str, default_line: int, owners: Owners = NO_OWNERS) -> bool:
        """Enforce `rules`, from `compile_rules`. Return False if unchanged. Raises OSError if the disk is full."""
        with self._writer.transaction() as txn:
            if not self._stored_owners.put(title, owners, txn) and txn.get(_RULES, db=self.database) == rules:
                _, *head = unpack(txn.get(_HEAD, db=self.database))
                if head == [title, default, default_line]:
                    return False
            txn.put(_HEAD, pack([txn.id(), title, default, default_line]), db=self.database)
            txn.put(_RULES, rules, db=self.database)
            self._generations.all_changed(txn)
        return True

    def _host(self, txn: Any) -> str:
        return self._own_name(txn) or os.uname().nodename.partition(".")[0]

    def _user_name(self, host: str, uid: int) -> str | None:
        name = self._records.get(USERS, str(uid), host)
        return name if isinstance(name, str) else None

    def capabilities(self, host: str) -> Collection[str]:
        return capabilities.of_host(self._records.get(USERS, CAPABILITIES, host)) if host else capabilities.CURRENT
