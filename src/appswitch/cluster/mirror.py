"""Connects the local service table to the replica (replica.py): publishes this host's rows, and writes other hosts'.

Incoming rows are queued and written in batches (`write`), so that no update blocks the router or other writers for
long. A returned `list[bytes]` has messages to broadcast. In the table, the host "" is this one. A *claim* is a
program's right to a name and virtual IP, a *record* any other small replicated value, and an *epoch* numbers the
router's starts. *Owners* are the policy's reservations of names and addresses (ownership.py).
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from appswitch.cluster import ownership, rows
from appswitch.cluster.replica import Effects, Replica, first_epoch
from appswitch.cluster.ring import Ring
from appswitch.model.address import is_link_local, unpack
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Claim
from appswitch.model.secure.reservation import MAX_NAME_LENGTH, Reservation
from appswitch.model.service import Service
from appswitch.table import codec
from appswitch.table.cluster import gateways, poke
from appswitch.table.cluster.records import STANDBY, RecordChange, RecordName
from appswitch.table.containers import engine_namespaces
from appswitch.table.policy import USERS
from appswitch.table.store import BATCH_SIZE, Table

log = logging.getLogger("appswitch.router")

_VIP_SIZE = 16
#: About this many rows of small hosts are written together, so that a name is settled once for all that share it.
_ROWS_PER_WRITE = 1024
#: The kinds of records that count even from a refused host. With its claims, they keep its names from other use.
_KINDS_OF_REFUSED = (USERS, STANDBY)
_USERS_PREFIX = rows.record_key((USERS, ""))

#: Rows by host and key. None deletes a row.
_Batches = dict[str, dict[bytes, bytes | None]]


class _ParsedRows(NamedTuple):
    """Valid rows that are ready to be written. The services and the claims are by host."""

    services: defaultdict[str, dict[bytes, Service | None]]
    claims: defaultdict[str, dict[bytes, list[Claim]]]
    records: list[RecordChange]


class LastSeen(NamedTuple):
    """What was last known of a gone host; None means unknown. `standby` means that its programs outlive its switch."""

    names: list[str] | None  # its programs' names and virtual IPs
    standby: bool


class Mirror:
    """Keeps the table and the replica in step. `me` is this host's member name, and `random_bits` has 32 random bits.

    `on_malformed` is called for each invalid row, `on_ring` with another host's copy of the cluster's keys, and
    `on_key_usage` with a key's name and another host's count of the packets that it has encrypted.
    """

    def __init__(
        self,
        table: Table,
        me: str,
        random_bits: int,
        on_malformed: Callable[[], None],
        on_ring: Callable[[Ring], None],
        on_key_usage: Callable[[str, int], None] = lambda key, count: None,
    ) -> None:
        self._table, self._on_malformed, self._on_ring, self._on_key_usage = table, on_malformed, on_ring, on_key_usage
        self._epoch = first_epoch(table.epoch(), random_bits)
        table.set_epoch(self._epoch)
        table.set_own_name(me)
        self.me = me
        self.replica = Replica(me, self._epoch)
        #: The number of programs that each other host reports.
        self.programs: dict[str, int] = {}
        self._published_count = 0  # of this host's programs
        #: The key ring that each host has reported, including this one. It is kept after a host is gone.
        self.rings: dict[str, Ring] = {}
        #: The rows to write, by host and key. None deletes a row.
        self._pending: defaultdict[str, dict[bytes, bytes | None]] = defaultdict(dict)
        # Hosts whose rows in the table were written by a previous router process.
        self._inherited = table.hosts()
        #: The keys of rows that did not fit into the table, by host.
        self._unwritten: dict[str, set[bytes]] = {}
        self._last_seen: dict[str, tuple[tuple[int, int], LastSeen]] = {}  # cached, with the rows' version
        self._only_kinds: Container[str] | None = None  # the record kinds that `restrict` allows, if it is in force
        self._refused: set[str] = set()
        self._row_check = ownership.RowCheck(table.policy.owners(), table.policy.claimant)
        #: In a secure cluster, this is called before a host's rows are written, with the names and addresses that each
        #: will have, by key. If it raises OSError, the rows are written later.
        self.on_names: Callable[[str, Mapping[bytes, set[Reservation]]], None] | None = None

    def restrict(self, kinds: Container[str]) -> None:
        """Exchange nothing that a connection needs: no services or relay addresses, and only these kinds of records."""
        self._only_kinds = kinds

    def unrestrict(self, hosts: Iterable[str]) -> None:
        """Exchange everything again, and queue the rows of these hosts for `write`."""
        self._only_kinds = None
        for host in hosts:
            self._pending[host].update(self.replica.rows(host))

    def set_refused(self, host: str, *, is_refused: bool) -> None:
        """Leave a host's services, relay address and most of its records out of the table, or write them again."""
        if is_refused != (host in self._refused):
            self._refused ^= {host}
            self._queue(host, self.replica.rows(host))

    def _allowed_kinds(self, host: str) -> Container[str] | None:
        """Return the only kinds of records to exchange for a host, or None if everything is exchanged."""
        return _KINDS_OF_REFUSED if host in self._refused else self._only_kinds

    def _is_exchanged(self, host: str, key: bytes) -> bool:
        if (kinds := self._allowed_kinds(host)) is None:
            return True
        name = rows.record_name(key)
        return name[0] in kinds if name else not rows.is_service(key)

    # This host's rows

    def publish_all(self) -> list[bytes]:
        """Compare all of this host's rows in the table with the replica, and publish the differences."""
        services = (row for row in self._table.services() if rows.is_published(row))
        wanted = {rows.service_key(row): rows.service_value(row) for row in services}
        for vip, claims in self._table.claims_of_host("").items():
            if published := _published_claims(claims):
                wanted[rows.claims_key(vip)] = rows.claims_value(published)
        wanted[rows.INFO] = self._info(self._published_count)
        wanted |= self._records("")
        if self.me in self.rings:
            wanted[rows.RING] = rows.ring_value(self.rings[self.me])
        gone = dict.fromkeys(key for key in self.replica.rows(self.me) if key not in wanted and key != rows.KEY_USAGE)
        return self._change(gone | wanted)

    def publish_changes(self, keys: Iterable[bytes]) -> list[bytes]:
        """Publish the changes under these keys of the table (see `table.cluster.poke`)."""
        changes: dict[bytes, bytes | None] = {rows.INFO: self._info(self._published_count)}
        for key in keys:
            if len(key) == codec.KEY_SIZE and codec.host_of_key(key) == codec.OWN_HOST_ID:
                row = self._table.service(key)
                value = rows.service_value(row) if row is not None and rows.is_published(row) else None
                changes[rows.key_from_table(key)] = value
            elif key == poke.RECORDS:
                old_records = filter(rows.record_name, self.replica.rows(self.me))
                changes |= dict.fromkeys(old_records) | self._records("")  # None deletes those that are gone
            elif len(key) == _VIP_SIZE:
                claims = _published_claims(self._table.own_claims(key))
                changes[rows.claims_key(key)] = rows.claims_value(claims) if claims else None
        published_rows = self.replica.rows(self.me)
        return self._change({k: v for k, v in changes.items() if v is not None or k in published_rows})

    def publish_program_count(self) -> list[bytes]:
        """Publish the number of this host's programs, which otherwise only accompanies other changes."""
        return self._change_with_count({})

    def _change(self, changes: Mapping[bytes, bytes | None]) -> list[bytes]:
        exchanged = {key: value for key, value in changes.items() if self._is_exchanged(self.me, key)}
        published_rows = self.replica.last_rows(self.me)
        if all(published_rows.get(key) == value for key, value in exchanged.items()):
            return []
        return self._change_with_count(exchanged)

    def _change_with_count(self, changes: Mapping[bytes, bytes | None]) -> list[bytes]:
        self._published_count = self._table.program_count()
        return self._apply_effects(self.replica.change({**changes, rows.INFO: self._info(self._published_count)}))

    def set_ring(self, ring: Ring) -> list[bytes]:
        self.rings[self.me] = ring
        return self._apply_effects(self.replica.change({rows.RING: rows.ring_value(ring)}))

    def set_key_usage(self, key: str, count: int) -> list[bytes]:
        """Publish this host's count of the packets that a key has encrypted."""
        return self._apply_effects(self.replica.change({rows.KEY_USAGE: rows.key_usage_value(key, count)}))

    def _records(self, host: str) -> dict[bytes, bytes]:
        return {rows.record_key(name): value for name, value in self._table.records.of_host(host).items()}

    def _info(self, programs: int) -> bytes:
        return rows.info_value(programs, self._table.relay("") if self._only_kinds is None else None)

    # Other hosts' rows

    def on_broadcast(self, payload: bytes) -> list[bytes]:
        """Handle a broadcast. Raises MalformedUpdate if it is invalid."""
        return self._apply_effects(self.replica.on_broadcast(payload))

    def merge(self, states: bytes) -> list[bytes]:
        """Merge the host states that a peer sent. Raises MalformedUpdate if they are invalid."""
        return self._apply_effects(self.replica.merge(states))

    def on_peer_versions(self, versions: Mapping[str, bytes]) -> list[bytes]:
        """Note the versions that a peer has. Raises MalformedUpdate if they are invalid."""
        return self._apply_effects(self.replica.on_peer_versions(versions))

    def alive(self, host: str) -> None:
        self._apply_effects(self.replica.alive(host), only=host)

    def gone(self, host: str) -> None:
        """Remove the rows of a host that has left or was declared dead."""
        self._apply_effects(self.replica.gone(host), only=host)
        if host in self._inherited:
            self._replace_inherited(host)

    def last_seen(self, host: str) -> LastSeen:
        """Return what is known of a host that has failed or left, and whose rows are no longer in the table."""
        version, last_rows = self.replica.version(host), self.replica.last_rows(host)
        if not last_rows:
            return LastSeen(None, standby=False)
        cached_version, last_seen = self._last_seen.get(host, (None, None))
        if last_seen is None or cached_version != version:
            names = set()
            for key in filter(rows.vip_of_claims, last_rows):
                with suppress(rows.MalformedRow):
                    for claim in rows.claims(host, key, last_rows[key]):
                        names |= {unpack(claim.vip), claim.name or unpack(claim.vip)}
            standby = rows.record_key((STANDBY, "")) in last_rows
            last_seen = LastSeen(sorted(names), standby)
            self._last_seen[host] = version, last_seen
        return last_seen

    def forget_all_but(self, hosts: Container[str]) -> None:
        """Forget every host except these, which must include the dead members that the gossip remembers."""
        self.replica.forget_all_but(hosts)
        for by_host in (self.rings, self.programs, self._last_seen):
            for host in [host for host in by_host if host not in hosts]:
                del by_host[host]

    def drop_inherited(self) -> None:
        """Remove the previous router's rows of hosts that have sent nothing since this router started."""
        for host in list(self._inherited):
            self._replace_inherited(host)

    def _apply_effects(self, effects: Effects, only: str | None = None) -> list[bytes]:
        """Queue the replica's row changes for `write`, save a new epoch, and return the broadcasts.

        `only` is the one host that the event concerns, if that is known. A join has such an event for every member.
        """
        for host, changes in effects.rows.items():
            self._pending[host].update(changes)
        inherited = self._inherited if only is None else self._inherited & {only}
        for host in [host for host in inherited if self.replica.known(host)]:
            self._replace_inherited(host)
        if self.replica.epoch != self._epoch:
            self._epoch = self.replica.epoch
            self._table.set_epoch(self._epoch)
        return effects.broadcasts

    def _replace_inherited(self, host: str) -> None:
        """Queue the changes that replace a previous router's rows of this host with the replica's."""
        self._inherited.discard(host)
        replica_rows = self.replica.rows(host)
        in_table = {rows.key_from_table(key) for key in self._table.host_keys(host)}
        in_table |= {rows.claims_key(vip) for vip in self._table.vips_of_host(host)}
        in_table |= {rows.INFO, *self._records(host)}
        self._pending[host].update(dict.fromkeys(in_table - replica_rows.keys()) | replica_rows)

    @property
    def is_written(self) -> bool:
        """Whether the table has everything that was received."""
        return not (self._pending or self._unwritten)

    def complete_epochs(self) -> dict[str, int]:
        """Return the epoch of each other live host of which the table has everything that was received."""
        if self._only_kinds is not None:
            return {}
        hosts = self.replica.versions().keys() - {self.me, *self._pending, *self._unwritten}
        return {host: self.replica.version(host)[0] for host in hosts if self.replica.known(host)}

    def retry(self) -> None:
        """Queue the rows again that could not be written."""
        unwritten, self._unwritten = self._unwritten, {}
        for host, keys in unwritten.items():
            replica_rows = self.replica.rows(host)
            self._pending[host].update({key: replica_rows.get(key) for key in keys})

    def follow_owners(self) -> bool:
        """Queue the rows whose verdict a change of the owners may alter. Returns whether there is anything to write."""
        before, after = self._row_check.owners, self._table.policy.owners()
        if after is not before:
            self._row_check = ownership.RowCheck(after, self._table.policy.claimant)
            for host in self.replica.versions().keys() - {self.me}:
                self._queue(host, ownership.affected(self.replica.rows(host), before, after))
        return bool(self._pending)

    def _queue(self, host: str, changes: Mapping[bytes, bytes]) -> None:
        if changes:
            self._pending[host].update(changes)

    def _may_advertise(self, host: str, address: str) -> bool:
        """Return whether a host may advertise this address. In a secure cluster, it must be its own tunnel address."""
        trust = self._table.trust
        return trust.authority() is None or trust.host_at(address) == host

    def _check_address(self, host: str, address: str) -> None:
        if not self._may_advertise(host, address):
            raise rows.MalformedRow(f"{address} is not its address in the tunnel")

    def write(self) -> bool:
        """Write one batch of other hosts' rows. Return whether more are queued."""
        if not self.follow_owners():
            return False
        batches = self._take_batches()
        # User records first: owner checks need them.
        for host in self._write_records(self._parse(batches, users=True).records):
            if self._row_check.owners:
                self._queue(host, ownership.subject_to_owners(self.replica.rows(host)))
        parsed = self._parse(batches, users=False)
        self._write_records(parsed.records)
        self._write_services_and_claims(parsed, batches)
        return bool(self._pending)

    def _take_batches(self) -> _Batches:
        """Remove the next rows from the queue, and return them by host and key."""
        batches = {}
        count = 0
        while self._pending and count < _ROWS_PER_WRITE:
            host, pending = next(iter(self._pending.items()))
            batch = {key: pending.pop(key) for key in list(islice(pending, BATCH_SIZE))}
            batches[host] = {key: value if self._is_exchanged(host, key) else None for key, value in batch.items()}
            count += len(batch)
            if pending:
                break
            del self._pending[host]
        return batches

    def _postpone(self, host: str, keys: Iterable[bytes], error: OSError) -> None:
        log.error("cannot write the rows of host %s (%s): free space in the run directory", host, error.strerror)
        self._unwritten.setdefault(host, set()).update(keys)

    def _write_records(self, records: list[RecordChange], size: int = BATCH_SIZE) -> set[str]:
        """Write records, `size` in each transaction. Return the hosts for which anything changed."""
        changed = set()
        for start in range(0, len(records), size):
            batch = records[start : start + size]
            try:
                changed |= self._table.records.apply_all(batch)
            except OSError as error:
                if len(batch) > 1:  # a large record must not hold up the others
                    changed |= self._write_records(batch, size=1)
                else:
                    [(host, name, _)] = batch
                    self._postpone(host, [rows.record_key(name)], error)
        return changed

    def _write_services_and_claims(self, parsed: _ParsedRows, batches: _Batches) -> None:
        for host, claims in list(parsed.claims.items()):
            try:
                self._report_names(host, claims)
            except OSError as error:
                self._postpone(host, batches[host], error)
                parsed.services.pop(host, None)
                del parsed.claims[host]
        try:
            self._table.apply_claims(_private(parsed.claims))  # first, because rows without a claim serve every user
            self._table.apply_changes(parsed.services)
            self._table.apply_claims(parsed.claims)
        except OSError as error:
            for host in {*parsed.services, *parsed.claims}:
                self._postpone(host, batches[host], error)
            return
        for vip in {vip for claims in parsed.claims.values() for vip in claims}:
            self._warn_of_lost_claims(vip)

    def _report_names(self, host: str, claims: Mapping[bytes, list[Claim]]) -> None:
        if self.on_names is not None:
            names = {  # a reservation applies to all users
                vip: {Reservation(host, claim.name or "", vip) for claim in claims[vip] if not claim.private}
                for vip in claims
            }
            self.on_names(host, {rows.claims_key(vip): names[vip] for vip in names})

    def _parse(self, batches: _Batches, *, users: bool) -> _ParsedRows:
        """Validate either the user records among these rows, or all others."""
        parsed = _ParsedRows(defaultdict(dict), defaultdict(dict), [])
        for host, batch in batches.items():
            for key, value in batch.items():
                if key.startswith(_USERS_PREFIX) != users:
                    continue
                try:
                    self._parse_row(host, key, value, parsed)
                except rows.MalformedRow as error:
                    self._on_malformed()
                    log.warning("rejected a row of host %s: %s", host, error)
                except OSError as error:
                    self._postpone(host, [key], error)
        return parsed

    def _parse_row(self, host: str, key: bytes, value: bytes | None, parsed: _ParsedRows) -> None:
        """Validate one row. Add a service, claims or a record to `parsed`, and apply any other kind immediately."""
        if rows.is_service(key):
            services = parsed.services[host]
            table_key = codec.service_key(rows.service_of_key(host, key))
            services[table_key] = None  # remove the old row even if the new one is malformed
            if value is not None:
                row = rows.service(host, key, value)
                self._check_address(host, row.real[0])
                services[table_key] = row if _is_accepted(host, self._row_check.service(row)) else None
        elif (vip := rows.vip_of_claims(key)) is not None:
            claims = parsed.claims[host]
            claims[vip] = []
            if value is not None:
                received = rows.claims(host, key, value)
                claims[vip] = [claim for claim in received if _is_accepted(host, self._row_check.claim(claim))]
        elif key == rows.INFO:
            if value is not None:
                self.programs[host] = rows.programs(value)
            relay = None if value is None or self._allowed_kinds(host) is not None else rows.relay(value)
            if relay is not None and not self._may_advertise(host, relay.address[0]):
                relay = None
            if relay != self._table.relay(host):
                self._table.set_relay(host, relay)
        elif key == rows.RING and value is not None:
            self.rings[host] = rows.ring(value)
            self._on_ring(self.rings[host])
        elif key == rows.KEY_USAGE and value is not None:
            self._on_key_usage(*rows.key_usage(value))
        elif (name := rows.record_name(key)) is not None:
            self._parse_record(host, name, value, parsed)
        # Any other key is from a later version, and is ignored.

    def _parse_record(self, host: str, name: RecordName, value: bytes | None, parsed: _ParsedRows) -> None:
        checked = None
        try:
            if value is not None and name[0] == gateways.GATEWAY:
                for address in gateways.real_addresses(rows.decode(value)):
                    self._check_address(host, address)
            if value is not None and _is_accepted(host, self._row_check.record(host, name[0], rows.decode(value))):
                checked = value
        finally:
            if name[0] == engine_namespaces.KIND and self.on_names is not None:
                namespace = None if checked is None else EngineNamespace.from_record(host, rows.decode(checked))
                self.on_names(host, {rows.record_key(name): _aliases(namespace) if namespace else set()})
            parsed.records.append((host, name, checked))

    def _warn_of_lost_claims(self, vip: bytes) -> None:
        """Log each local claim to this virtual IP that lost to another host's, because its programs are unreachable."""
        if local_claims := _published_claims(self._table.own_claims(vip)):
            admitted = self._table.claims(vip)
            own_claims = {(claim.name, claim.uid) for claim in admitted if not claim.host}
            holder = next((claim for claim in admitted if claim.host), None)
            for claim in local_claims:
                if (claim.name, claim.uid) not in own_claims and holder is not None:
                    log.warning(
                        "%s of user %d is held by %s of user %d on host %s, which claimed it first: its programs "
                        "here are unreachable until they are restarted with another name or address",
                        claim.name or unpack(vip),
                        claim.uid,
                        holder.name or unpack(vip),
                        holder.uid,
                        holder.host,
                    )


def _is_accepted(host: str, refusal: str | None) -> bool:
    """Return whether the owners accept a row, and log the refusal if they do not."""
    if refusal is not None:
        log.warning("ignoring a row of host %s: %r", host, refusal)
    return refusal is None


def _private(claims: Mapping[str, Mapping[bytes, list[Claim]]]) -> dict[str, dict[bytes, list[Claim]]]:
    """Return the claims to those virtual IPs that have a private one, by host and virtual IP."""
    return {
        host: {vip: listed for vip, listed in of_host.items() if any(claim.private for claim in listed)}
        for host, of_host in claims.items()
    }


def _aliases(namespace: EngineNamespace) -> set[Reservation]:
    """Return the short names of an engine namespace's containers."""
    aliases = (alias for alias in namespace.aliases if alias.isascii() and len(alias) <= MAX_NAME_LENGTH)
    return {Reservation(namespace.host, alias, namespace.vip) for alias in aliases}


def _published_claims(claims: Iterable[Claim]) -> list[Claim]:
    """Return the claims to publish: all but those of unnamed link-local clients, which no other host can reach."""
    return [claim for claim in claims if claim.name is not None or not is_link_local(claim.vip)]
