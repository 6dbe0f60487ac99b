"""Between a host's table and its replica of all hosts: its own rows go out, the others' come in.

What comes in is written a batch at a time (`write`), so that neither the router's loop nor the table's writers wait
for long, however much there is.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from appswitch.cluster import ownership, rows
from appswitch.cluster.replica import Effects, Replica, first_epoch
from appswitch.cluster.ring import Ring
from appswitch.model import capabilities
from appswitch.model.address import MAPPED, unpack
from appswitch.model.identity import Claim
from appswitch.model.service import Service
from appswitch.table import codec, gateways, poke
from appswitch.table.policy import CAPABILITIES, USERS
from appswitch.table.records import STANDBY, Name
from appswitch.table.store import AT_ONCE, Table

log = logging.getLogger("appswitch.router")

_LINK_LOCAL = MAPPED + b"\xa9\xfe"
_VIP_SIZE = 16
_USERS_PREFIX = rows.record_key((USERS, ""))


class LastSeen(NamedTuple):
    """`names`: the names and virtual IPs of a host's programs; None if unknown. `standby`: see `STANDBY`.

    `capabilities`: what its version supports; None if unknown.
    """

    names: list[str] | None
    standby: bool
    capabilities: list[str] | None = None


class Mirror:
    """`me` is this host's member name; `chance`: 32 random bits; `refused` is called for each row that is none.

    `heard` is called with the cluster's keys as another host has them, `worn` with a key's name and how many packets
    it has sealed by another host's count.
    """

    def __init__(
        self,
        table: Table,
        me: str,
        chance: int,
        refused: Callable[[], None],
        heard: Callable[[Ring], None],
        worn: Callable[[str, int], None] = lambda key, count: None,
    ) -> None:
        self._table, self._refused, self._heard, self._worn = table, refused, heard, worn
        self._epoch = first_epoch(table.epoch(), chance)
        table.set_epoch(self._epoch)
        table.set_own_name(me)
        self.me = me
        self.replica = Replica(me, self._epoch)
        #: How many programs each other host says it has.
        self.programs: dict[str, int] = {}
        #: The cluster's keys as each host, this one included, has told that it has them; kept for one that is gone.
        self.rings: dict[str, Ring] = {}
        self._pending: dict[str, dict[bytes, bytes | None]] = {}
        # Hosts whose rows in the table are still those that a router before this one wrote.
        self._inherited = table.hosts()
        #: Rows that the table had no room for, by host.
        self._unwritten: dict[str, set[bytes]] = {}
        self._last_seen: dict[str, tuple[tuple[int, int], LastSeen]] = {}
        self._only_kinds: Container[str] | None = None
        self._check = ownership.RowCheck(table.policy.owners(), table.policy.claimant)

    def restrict(self, kinds: Container[str]) -> None:
        """Exchange nothing that a connection needs: no services or relay addresses, and only these kinds of records."""
        self._only_kinds = kinds

    def unrestrict(self, hosts: Iterable[str]) -> None:
        """Exchange everything again, and queue the rows of these hosts for `write`."""
        self._only_kinds = None
        for host in hosts:
            self._pending.setdefault(host, {}).update(self.replica.rows(host))

    def _passes(self, key: bytes) -> bool:
        if self._only_kinds is None:
            return True
        name = rows.record_name(key)
        return name[0] in self._only_kinds if name else not rows.is_service(key)

    # this host's rows ----------------------------------------------------------------------------------

    def compare(self) -> list[bytes]:
        """Take up whatever has changed of this host; what everybody is to be told."""
        services = (row for row in self._table.services() if rows.published(row))
        wanted = {rows.service_key(row): rows.service_value(row) for row in services}
        for vip, claims in self._table.claims_of_host("").items():
            if told := _told_claims(claims):
                wanted[rows.claims_key(vip)] = rows.claims_value(told)
        wanted[rows.INFO] = self._info()
        wanted |= self._records("")
        if self.me in self.rings:
            wanted[rows.RING] = rows.ring_value(self.rings[self.me])
        gone = dict.fromkeys(key for key in self.replica.rows(self.me) if key not in wanted and key != rows.WEAR)
        return self._change(gone | wanted)

    def changed(self, keys: Iterable[bytes]) -> list[bytes]:
        """Take up what has changed under these keys of the table (`table.poke`); what everybody is to be told."""
        changes: dict[bytes, bytes | None] = {rows.INFO: self._info()}
        for key in keys:
            if len(key) == codec.KEY_SIZE and codec.host_of_key(key) == codec.OWN:
                row = self._table.service(key)
                told = rows.service_value(row) if row is not None and rows.published(row) else None
                changes[_replicated(key)] = told
            elif key == poke.RECORDS:
                changes |= dict.fromkeys(filter(rows.record_name, self.replica.rows(self.me))) | self._records("")
            elif len(key) == _VIP_SIZE:
                claims = _told_claims(self._table.own_claims(key))
                changes[rows.claims_key(key)] = rows.claims_value(claims) if claims else None
        known = self.replica.rows(self.me)
        return self._change({k: v for k, v in changes.items() if v is not None or k in known})

    def _change(self, changes: Mapping[bytes, bytes | None]) -> list[bytes]:
        return self._take(self.replica.change({key: value for key, value in changes.items() if self._passes(key)}))

    def set_ring(self, ring: Ring) -> list[bytes]:
        """This host has these keys in use; what everybody is to be told."""
        self.rings[self.me] = ring
        return self._take(self.replica.change({rows.RING: rows.ring_value(ring)}))

    def set_wear(self, key: str, count: int) -> list[bytes]:
        """So many packets a key has sealed by this host's count; what everybody is to be told."""
        return self._take(self.replica.change({rows.WEAR: rows.wear_value(key, count)}))

    def _records(self, host: str) -> dict[bytes, bytes]:
        return {rows.record_key(name): value for name, value in self._table.records.of_host(host).items()}

    def _info(self) -> bytes:
        return rows.info_value(self._table.program_count(), self._table.relay("") if self._only_kinds is None else None)

    # the others' -----------------------------------------------------------------------------------------

    def message(self, payload: bytes) -> list[bytes]:
        """A broadcast has come; what to pass on. replica.Malformed when it is none."""
        return self._take(self.replica.message(payload))

    def merge(self, states: bytes) -> list[bytes]:
        """Somebody's states have come. replica.Malformed when they are none."""
        return self._take(self.replica.merge(states))

    def told(self, versions: Mapping[str, bytes]) -> list[bytes]:
        """Somebody has these versions. replica.Malformed when they are none."""
        return self._take(self.replica.told(versions))

    def alive(self, host: str) -> None:
        self._take(self.replica.alive(host))

    def gone(self, host: str) -> None:
        """It has left, or was declared dead: its rows go."""
        self._take(self.replica.gone(host))
        if host in self._inherited:
            self._adopt(host)

    def last_seen(self, host: str) -> LastSeen:
        """Of a host that has failed or left, whose rows are no longer in the table."""
        version, known = self.replica.version(host), self.replica.last_rows(host)
        if not known:
            return LastSeen(None, standby=False)
        if self._last_seen.get(host, (None,))[0] != version:
            names = set()
            for key in filter(rows.vip_of_claims, known):
                with suppress(rows.Malformed):
                    for claim in rows.claims(host, key, known[key]):
                        names |= {unpack(claim.vip), claim.name or unpack(claim.vip)}
            standby = rows.record_key((STANDBY, "")) in known
            self._last_seen[host] = version, LastSeen(sorted(names), standby, _capabilities(known))
        return self._last_seen[host][1]

    def forget_all_but(self, hosts: Container[str]) -> None:
        """There are these members only, dead ones included."""
        self.replica.forget_all_but(hosts)
        for known in (self.rings, self.programs, self._last_seen):
            for host in [host for host in known if host not in hosts]:
                del known[host]

    def disinherit(self) -> None:
        """The rows of hosts that have not been heard of since the start go."""
        for host in list(self._inherited):
            self._adopt(host)

    def _take(self, effects: Effects) -> list[bytes]:
        for host, changes in effects.rows.items():
            self._pending.setdefault(host, {}).update(changes)
        for host in [host for host in self._inherited if self.replica.known(host)]:
            self._adopt(host)
        if self.replica.epoch != self._epoch:
            self._epoch = self.replica.epoch
            self._table.set_epoch(self._epoch)
        return effects.broadcasts

    def _adopt(self, host: str) -> None:
        """Have exactly the replica's rows of this host, and none that a router before this one wrote."""
        self._inherited.discard(host)
        known = self.replica.rows(host)
        there = {_replicated(key) for key in self._table.host_keys(host)}
        there |= {rows.claims_key(vip) for vip in self._table.vips_of_host(host)}
        there |= {rows.INFO, *self._records(host)}
        self._pending.setdefault(host, {}).update(dict.fromkeys(there - known.keys()) | known)

    @property
    def is_written(self) -> bool:
        """Whether the table has everything that was received."""
        return not (self._pending or self._unwritten)

    def retry(self) -> None:
        """Queue the rows again that could not be written."""
        unwritten, self._unwritten = self._unwritten, {}
        for host, keys in unwritten.items():
            known = self.replica.rows(host)
            self._pending.setdefault(host, {}).update({key: known.get(key) for key in keys})

    def follow_owners(self) -> bool:
        """Queue the rows whose verdict a change of the owners may alter. Returns whether there is anything to write."""
        before, after = self._check.owners, self._table.policy.owners()
        if after is not before:
            self._check = ownership.RowCheck(after, self._table.policy.claimant)
            for host in self.replica.versions().keys() - {self.me}:
                self._queue(host, ownership.affected(self.replica.rows(host), before, after))
        return bool(self._pending)

    def _queue(self, host: str, changes: Mapping[bytes, bytes]) -> None:
        if changes:
            self._pending.setdefault(host, {}).update(changes)

    def _is_at(self, host: str, address: str) -> bool:
        """In a secure cluster, a host can send others only to its own address in the tunnel."""
        trust = self._table.trust
        return trust.authority() is None or trust.host_at(address) == host

    def _check_address(self, host: str, address: str) -> None:
        if not self._is_at(host, address):
            raise rows.Malformed(f"{address} is not its address in the tunnel")

    def _is_owned(self, host: str, refusal: str | None) -> bool:
        if refusal is not None:
            log.warning("ignoring a row of host %s: %r", host, refusal)
        return refusal is None

    def write(self) -> bool:
        """Write a batch of others' rows; True when there is more."""
        if not self.follow_owners():
            return False
        host = next(iter(self._pending))
        pending = self._pending[host]
        batch = [(key, pending.pop(key)) for key in list(islice(pending, AT_ONCE))]
        if not pending:
            del self._pending[host]
        try:
            self._write_batch(host, [(key, value if self._passes(key) else None) for key, value in batch])
        except OSError as error:
            self._postpone(host, (key for key, _ in batch), error)
        return bool(self._pending)

    def _postpone(self, host: str, keys: Iterable[bytes], error: OSError) -> None:
        log.error("cannot write the rows of host %s (%s): free space in the run directory", host, error.strerror)
        self._unwritten.setdefault(host, set()).update(keys)

    def _write_batch(self, host: str, batch: list[tuple[bytes, bytes | None]]) -> None:
        services: dict[bytes, Service | None] = {}
        claims: dict[bytes, list[Claim]] = {}
        for key, value in sorted(batch, key=lambda item: not item[0].startswith(_USERS_PREFIX)):  # owners go by them
            try:
                self._sort(host, key, value, services, claims)
            except rows.Malformed as error:
                self._refused()
                log.warning("rejected a row of host %s: %s", host, error)
            except OSError as error:  # a large record must not hold up the other rows
                self._postpone(host, [key], error)
        if services:
            self._table.apply_host_changes(host, services)
        if claims:
            self._table.apply_host_claims(host, claims)
            for vip in claims:
                self._warn(vip)

    def _sort(
        self,
        host: str,
        key: bytes,
        value: bytes | None,
        services: dict[bytes, Service | None],
        claims: dict[bytes, list[Claim]],
    ) -> None:
        if rows.is_service(key):
            table_key = codec.service_key(rows.service_of_key(host, key))
            services[table_key] = None  # also when it is malformed: what was there is no more
            if value is not None:
                row = rows.service(host, key, value)
                self._check_address(host, row.real[0])
                services[table_key] = row if self._is_owned(host, self._check.service(row)) else None
        elif (vip := rows.vip_of_claims(key)) is not None:
            claims[vip] = []
            if value is not None:
                found = rows.claims(host, key, value)
                claims[vip] = [claim for claim in found if self._is_owned(host, self._check.claim(claim))]
        elif key == rows.INFO:
            if value is not None:
                self.programs[host] = rows.programs(value)
            place = None if value is None or self._only_kinds is not None else rows.relay(value)
            if place is not None and not self._is_at(host, place.address[0]):
                place = None
            if place != self._table.relay(host):
                self._table.set_relay(host, place)
        elif key == rows.RING and value is not None:
            self.rings[host] = rows.ring(value)
            self._heard(self.rings[host])
        elif key == rows.WEAR and value is not None:
            self._worn(*rows.wear(value))
        elif (name := rows.record_name(key)) is not None:
            self._write_record(host, name, value)
        # else of a later version

    def _write_record(self, host: str, name: Name, value: bytes | None) -> None:
        checked = None
        try:
            if value is not None and name[0] == gateways.GATEWAY:
                for address in gateways.real_addresses(rows.record_value(value)):
                    self._check_address(host, address)
            if value is not None and self._is_owned(host, self._check.record(host, name[0], rows.record_value(value))):
                checked = value
        finally:
            has_changed = self._table.records.apply(host, {name: checked})
            if has_changed and name[0] == USERS and self._check.owners:
                self._queue(host, ownership.claiming(self.replica.rows(host)))

    def _warn(self, vip: bytes) -> None:
        """A claim of this host's that does not hold is worth a line: its programs are not reached by others."""
        if own := _told_claims(self._table.own_claims(vip)):
            admitted = self._table.claims(vip)
            held = {(claim.name, claim.uid) for claim in admitted if not claim.host}
            holder = next((claim for claim in admitted if claim.host), None)
            for claim in own:
                if (claim.name, claim.uid) not in held and holder is not None:
                    log.warning(
                        "%s of user %d is held by %s of user %d on host %s, which claimed it first: its programs "
                        "here are unreachable until they are restarted with another name or address",
                        claim.name or unpack(vip),
                        claim.uid,
                        holder.name or unpack(vip),
                        holder.uid,
                        holder.host,
                    )


def _capabilities(known: Mapping[bytes, bytes]) -> list[str]:
    announcement = known.get(rows.record_key((USERS, CAPABILITIES)))
    with suppress(rows.Malformed):
        return sorted(capabilities.of_host(None if announcement is None else rows.record_value(announcement)))
    return []


def _replicated(key: bytes) -> bytes:
    """The replica's key of a service's key in the table."""
    return rows.service_key_of(key[:19], key[27:])


def _told_claims(claims: Iterable[Claim]) -> list[Claim]:
    """Without those of link-local clients, which nobody can reach."""
    return [claim for claim in claims if claim.name is not None or not claim.vip.startswith(_LINK_LOCAL)]
