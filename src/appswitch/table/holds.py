"""Stores the *holds* (`model.holds`): the names and addresses that stay reserved after their last program has ended.

A hold is written in the transaction that deletes its claim, so no reader ever finds neither. It applies until it is
deleted, because caches notice only writes. The supervisor deletes those that have expired.
"""

import struct
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import sha256
from ipaddress import IPv4Network
from itertools import takewhile
from typing import Any

from appswitch.model import holds
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.holds import Hold, HoldRules
from appswitch.model.identity import Claim
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.policy.owners import Owners
from appswitch.model.virtual_ip import derived_vip
from appswitch.table.claims import Claims
from appswitch.table.cluster.records import Records
from appswitch.table.cluster.trust import TrustTable
from appswitch.table.codec import pack, unpack
from appswitch.table.containers import engine_namespaces
from appswitch.table.policy import PRESENT, USERS, PolicyTable
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The kind of the records in which a host of a secure cluster reports a claim whose program was stopped on purpose.
#: A value has the claim's name, virtual IP and stamp, and the time at which its author deletes it.
STOPPED = "stopped-claims"
#: The first byte of a key. A hold's ID follows `_HOLD`, and ends the keys of the three indexes.
_HOLD, _BY_ADDRESS, _BY_TIME, _BY_USER = b"h", b"a", b"t", b"u"
#: The number of holds: of a user, or of all if nothing follows.
_COUNT = b"c"
#: The instance address of a hostname whose claim is about to end, by the ID that its hold will have.
_HOSTNAME = b"i"
_RANGE = b"range"
_DIGEST_SIZE = 12
#: An ID is the digest of a name, and a virtual IP.
_ID_SIZE = _DIGEST_SIZE + 16
#: Positive numbers sort by their bytes in this form.
_TIME = struct.Struct("!d")
_BATCH_SIZE = 32


class HoldTable:
    """The holds database. It makes no holds until `set_range` has been called on the table."""

    def __init__(
        self, storage: TableStorage, records: Records, claims: Claims, policy: PolicyTable, trust: TrustTable
    ) -> None:
        self._storage = storage
        self._records = records
        self._claims = claims
        self._policy = policy
        self._trust = trust
        self._database = storage.open(b"holds")
        #: Set when a hold is written that expires first. The table clears it after waking the supervisor.
        self.has_new_deadline = False
        claims.on_begun = self._on_claim_begun
        claims.on_ended = self._on_claim_ended
        records.on_change[STOPPED].append(self._on_stop_reported)
        records.on_change[engine_namespaces.KIND].append(self._on_container_changed)

    # Readers

    def at(self, address: bytes) -> Hold | None:
        """Return a hold of this address, preferring one that applies to every client, and then one of a full name."""
        found = self._find(_BY_ADDRESS + address)
        return min(found, key=lambda hold: (hold.yields_to_real_server, hold.container is not None), default=None)

    def named(self, name: str) -> list[Hold]:
        return self._find(_HOLD + _digest(name))

    def all(self) -> list[Hold]:
        """Return all holds, oldest first."""
        return self._find(_BY_TIME)

    def addresses(self, txn: Any) -> list[bytes]:
        return [key[1:17] for key, _ in with_prefix(txn, self._database, _BY_ADDRESS)]  # 16 bytes follow the prefix

    def next_expiry(self) -> float | None:
        with self._storage.begin() as txn:
            oldest = self._first(_BY_TIME, txn)
        return None if oldest is None else oldest.until

    def rules(self) -> HoldRules | None:
        with self._storage.begin() as txn:
            return self._rules(txn)

    def _find(self, prefix: bytes) -> list[Hold]:
        with self._storage.begin() as txn:
            return list(self._each(prefix, txn))

    def _each(self, prefix: bytes, txn: Any) -> Iterator[Hold]:
        return filter(None, (self._get(key[-_ID_SIZE:], txn) for key, _ in with_prefix(txn, self._database, prefix)))

    def _first(self, prefix: bytes, txn: Any) -> Hold | None:
        return next(self._each(prefix, txn), None)

    def _get(self, id_: bytes, txn: Any) -> Hold | None:
        value = txn.get(_HOLD + id_, db=self._database)
        return None if value is None else Hold.of(unpack(value))

    def _rules(self, txn: Any) -> HoldRules | None:
        if (text := txn.get(_RANGE, db=self._database)) is None:
            return None
        return HoldRules(IPv4Network(text.decode()), self._claims.own_name(txn), self._trust.authority() is not None)

    # Writers, which raise OSError if the disk is full

    def set_range(self, network: IPv4Network) -> None:
        with self._storage.transaction() as txn:
            txn.put(_RANGE, str(network).encode(), db=self._database)

    def add(self, earlier: Sequence[Hold]) -> None:
        """Add holds that another switch has made, except for names that are held already, or are in use again."""
        for batch in self._storage.batches(earlier, _BATCH_SIZE):
            with self._storage.transaction() as txn:
                for hold in batch:
                    claim = hold.claim
                    if not self._is_in_use(claim, txn) and self._get(_id(claim.name, claim.vip), txn) is None:
                        self._put(hold, txn)

    def end(self, is_selected: Callable[[Hold], bool]) -> int:
        """Delete the selected holds, and return their number."""
        selected = list(filter(is_selected, self.all()))
        self._delete_all(selected)
        return len(selected)

    def end_denied(self) -> None:
        """Delete the holds whose name or address the policy reserves for another owner.

        An absent host's users are unknown, so its holds stay if one of them might be the owner.
        """
        if not (owners := self._policy.owners()):
            return
        for_any_user = owners.for_any_user()

        def is_denied(hold: Hold) -> bool:
            host = hold.claim.host
            is_absent = bool(host) and self._records.get(USERS, PRESENT, host) is None
            return self._is_denied(hold.claim, for_any_user if is_absent else owners)

        self.end(is_denied)

    def expire(self, now: float) -> None:
        with self._storage.begin() as txn:
            expired = list(takewhile(lambda hold: hold.until <= now, self._each(_BY_TIME, txn)))
        self._delete_all(expired)

    def _delete_all(self, selected: Sequence[Hold]) -> None:
        for batch in self._storage.batches(selected, _BATCH_SIZE):
            with self._storage.transaction() as txn:
                for hold in batch:
                    if self._get(_id(hold.claim.name, hold.claim.vip), txn) == hold:  # it may have been renewed
                        self._delete(hold, txn)

    def report_stop(self, claim: Claim, until: float) -> None:
        """Tell all hosts that the program of one of this host's claims was stopped on purpose."""
        self._records.put(STOPPED, _id(claim.name, claim.vip).hex(), [claim.name, claim.vip, claim.stamp, until])

    # Changes of other parts of the table, within their transactions

    def _on_claim_begun(self, name: str | None, vip: bytes, txn: Any) -> None:
        prefix = _HOLD + (_id(None, vip) if name is None else _digest(name))
        for _, value in list(with_prefix(txn, self._database, prefix)):
            if (hold := Hold.of(unpack(value))).container is None:
                self._delete(hold, txn)

    def _on_claim_ended(self, claim: Claim, txn: Any) -> None:
        if holds.is_unnamed_client(claim):
            return
        id_ = _id(claim.name, claim.vip)
        hostname_address = txn.pop(_HOSTNAME + id_, db=self._database) or b""
        if self._is_in_use(claim, txn) or (rules := self._rules(txn)) is None:
            return
        # A hold applies to all users, so that of a private claim must not keep anybody from a real server.
        if rules.is_secure and (claim.private or _is_stopped(claim, self._records.get(STOPPED, id_.hex(), claim.host))):
            rules = rules._replace(is_secure=False)
        self._put(rules.hold(claim, time.monotonic() + holds.HOLD_TIME, hostname_address), txn)

    def keep_hostname(self, instance: InstanceAddresses, txn: Any) -> None:
        """Let the hostname of an instance that is gone keep its address. Its claim may end before or after that."""
        if not instance.hostname:
            return
        id_ = _id(instance.hostname, instance.vip)
        if instance.hostname in (self._claims.names(instance.vip, txn) or ()):
            txn.put(_HOSTNAME + id_, instance.hostname_address, db=self._database)
        elif (hold := self._get(id_, txn)) is not None:
            self._put(hold._replace(address=instance.hostname_address), txn)

    def _on_stop_reported(self, host: str, _key: str, _before: object, report: object, txn: Any) -> None:
        match report:
            case [str() | None as name, bytes(vip), *_] if len(vip) == _ID_SIZE - _DIGEST_SIZE:
                hold = self._get(_id(name, vip), txn)
                if hold is None or hold.claim.host != host or not _is_stopped(hold.claim, report):
                    return
                self._delete(hold, txn)
                if (rules := self._rules(txn)) is not None:
                    self._put(rules._replace(is_secure=False).revised(hold), txn)

    def _on_container_changed(self, host: str, _key: str, before: object, after: object, txn: Any) -> None:
        """Hold the short names of a container that has ended, until it is back."""
        if (started := EngineNamespace.from_record(host, after)) is not None:
            for alias in started.aliases:
                if (hold := self._get(_id(alias, started.vip), txn)) is not None:
                    self._delete(hold, txn)
        elif (ended := EngineNamespace.from_record(host, before)) is not None and (rules := self._rules(txn)):
            is_derived = ended.vip == derived_vip(ended.name, rules.network)
            for alias in ended.aliases:
                claim = Claim(alias, ended.vip, uid=0, derived=is_derived, host=host)
                hold = rules._replace(is_secure=False).hold(claim, time.monotonic() + holds.HOLD_TIME)
                if hold is not None and hold.address == ended.vip:
                    self._put(hold._replace(container=ended._replace(programs=(), engine_names=())), txn)

    def _is_in_use(self, claim: Claim, txn: Any) -> bool:
        if claim.name is None:
            return self._claims.names(claim.vip, txn) is not None
        return self._claims.vip_of(claim.name, txn) is not None

    def _is_denied(self, claim: Claim, owners: Owners) -> bool:
        """Return whether the name or the address is reserved for another owner."""
        if not owners:
            return False
        claimant = self._policy.claimant(claim.host, claim.uid)._replace(name=claim.name, address=claim.vip)
        return owners.refusal(claimant) is not None

    def _put(self, hold: Hold | None, txn: Any) -> None:
        if hold is None or self._is_denied(hold.claim, self._policy.owners()):
            return
        id_ = _id(hold.claim.name, hold.claim.vip)
        if (replaced := self._get(id_, txn)) is not None:
            self._delete(replaced, txn)
        user = _user(hold.claim)
        for counted, index, limit in (user, _BY_USER + user, holds.MAX_PER_USER), (b"", _BY_TIME, holds.MAX_HOLDS):
            if self._count(counted, txn) >= limit and (oldest := self._first(index, txn)) is not None:
                self._delete(oldest, txn)
        oldest = self._first(_BY_TIME, txn)
        self.has_new_deadline |= oldest is None or hold.until < oldest.until
        txn.put(_HOLD + id_, pack(hold.row()), db=self._database)
        for key in _index_keys(hold):
            txn.put(key, b"", db=self._database)
        self._note_change(hold, 1, txn)

    def _delete(self, hold: Hold, txn: Any) -> None:
        for key in (_HOLD + _id(hold.claim.name, hold.claim.vip), *_index_keys(hold)):
            txn.delete(key, db=self._database)
        self._note_change(hold, -1, txn)

    def _count(self, user: bytes, txn: Any) -> int:
        return int.from_bytes(txn.get(_COUNT + user, b"", db=self._database))

    def _note_change(self, hold: Hold, difference: int, txn: Any) -> None:
        for counted in (_user(hold.claim), b""):
            count = self._count(counted, txn) + difference
            put_or_delete(txn, self._database, _COUNT + counted, count.to_bytes(4) if count else None)
        self._storage.generations.changed(hold.address, txn)


def _is_stopped(claim: Claim, report: object) -> bool:
    """Return whether a record of the claim's host covers the claim, and not only an earlier one to the same name."""
    match report:
        case [_, _, int(stamp), *_]:
            return claim.stamp <= stamp
    return False


def _index_keys(hold: Hold) -> Iterable[bytes]:
    until = _TIME.pack(hold.until)
    prefixes = _BY_ADDRESS + hold.address, _BY_TIME + until, _BY_USER + _user(hold.claim) + until
    return (prefix + _id(hold.claim.name, hold.claim.vip) for prefix in prefixes)


def _id(name: str | None, vip: bytes) -> bytes:
    return _digest(name or "") + vip


def _user(claim: Claim) -> bytes:
    return _digest(f"{claim.uid}@{claim.host}")


def _digest(text: str) -> bytes:
    return sha256(text.encode(errors="replace")).digest()[:_DIGEST_SIZE]
