"""The service table: an LMDB environment in the run directory, mapped by every process of the switch.

A *row* is one listener, and a *claim* ties a name and a user to a virtual IP. Workers write their programs' rows, the
supervisor writes programs and claims, and the router writes what other hosts send. Each host is the only author of its
rows. Readers take no lock. Nothing is synced to disk, because neither the run directory nor programs survive a reboot.
A host's *relay* is its process that carries UDP. A *generation* is the ID of the last write that affected an address.

The file can grow to `MAP_SIZE`. Beyond that, listen() fails, and the counter `faults` grows.
"""

import errno
import os
import struct
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final

import lmdb

from appswitch.linux.storage import reserve
from appswitch.model.address import is_link_local
from appswitch.model.apps import app_tags
from appswitch.model.cluster.host_addresses import RealAddresses
from appswitch.model.holds import Hold
from appswitch.model.identity import Claim, Identity
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.marks import DRAIN, HOST
from appswitch.model.secure.reservation import Reservation
from appswitch.model.service import TCP, PeerEndpoint, Service
from appswitch.model.serving import port_blocks
from appswitch.model.telemetry import event
from appswitch.table import changes as watchers
from appswitch.table import codec
from appswitch.table.claims import Claims, one_of_each_host, visible_rows
from appswitch.table.cluster import gateways
from appswitch.table.cluster.poke import RECORDS, SOCKET_NAME, RouterNotifier
from appswitch.table.cluster.record_index import HOST_ADDRESSES, INSTANCE, RecordIndex
from appswitch.table.cluster.records import DRAINED, FORGOTTEN, SAVE_ERROR, Records
from appswitch.table.cluster.reservations import KIND as NOTICES
from appswitch.table.cluster.reservations import ReservationTable
from appswitch.table.cluster.trust import RECORD_KINDS, TrustTable
from appswitch.table.codec import (
    decode_service,
    host_id,
    pack,
    read_service,
    service_key,
    service_prefix,
    unpack,
    vip_of_key,
)
from appswitch.table.containers.cluster_ips import ClusterIps
from appswitch.table.containers.engine_namespaces import EngineNamespaceTable
from appswitch.table.containers.local_services import LocalServiceTable
from appswitch.table.holds import STOPPED, HoldTable
from appswitch.table.instance_states import Marks
from appswitch.table.outside.grants import Grants
from appswitch.table.outside.recent_addresses import RecentAddresses
from appswitch.table.own_ports import OwnPorts
from appswitch.table.policy import PolicyTable
from appswitch.table.storage import TableStorage, put_or_delete, translate_error, with_prefix
from appswitch.table.telemetry import events
from appswitch.table.telemetry.denials import Denials
lazy from appswitch.table.faults import FaultTable

MAP_SIZE = 1 << 30  # address space, not memory: LMDB touches only what is used
#: Rows per transaction in a large write. Other writers wait meanwhile, for about a millisecond.
BATCH_SIZE = 64

#: The bytes reserved on disk for a new table, and for its lock file (enough for `max_readers` below).
RESERVED, _LOCK_FILE_SIZE = 1 << 20, 40 << 10
_ID = struct.Struct("!Q")
_OPENINGS = b"openings"
_FAULTS_UNTIL = b"faults until"


def make(path: str) -> None:
    """Create an empty table in `path`, and reserve disk space for some thousand rows. Raises OSError if that fails.

    Without the reserve, a full disk would even prevent deleting rows, and touching LMDB's lock file would raise SIGBUS.
    """
    reserve(os.path.join(path, "lock.mdb"), _LOCK_FILE_SIZE)
    try:
        Table(path).close()
    except lmdb.Error as error:
        raise translate_error(error) from None
    reserve(os.path.join(path, "data.mdb"), RESERVED)


def read_programs(path: str) -> list[dict[str, Any]]:
    """Return the programs' records from a table of any version, even one without newer databases. Raises lmdb.Error."""
    with lmdb.open(path, max_dbs=1, readonly=True) as env:
        programs = env.open_db(b"programs", create=False)
        with env.begin(db=programs) as txn:
            return [unpack(value) for _, value in txn.cursor()]


def _open_environment(path: str, *, readonly: bool) -> Any:
    try:
        return lmdb.open(
            path,
            map_size=MAP_SIZE,
            max_dbs=32,
            max_readers=512,
            subdir=True,
            sync=False,
            metasync=False,
            readahead=False,
            readonly=readonly,
            max_spare_txns=4,
            mode=0o600,
        )
    except lmdb.Error as error:
        raise translate_error(error) from None


class Table:
    """One process's handle on the table; after fork(), open another. In arguments, the host "" is this host."""

    def __init__(self, path: str, *, readonly: bool = False) -> None:
        self.directory = os.path.abspath(path)
        if not readonly and not os.path.isdir(path):
            with suppress(OSError):  # lmdb reports a failure; it would create the directory with the files' mode
                os.mkdir(path, 0o700)
        self._env: Final = _open_environment(path, readonly=readonly)
        self._env.reader_check()  # frees the slots of readers that were killed
        # The table is full at half of its pages, because LMDB writes changed pages before it frees the old ones.
        self._max_pages = self._env.info()["map_size"] // self._env.stat()["psize"] // 2
        storage = self._storage = TableStorage(self._env, path, self._wake_watchers, readonly=readonly)
        self._generations = storage.generations
        self._services = storage.open(b"services")
        #: An index of this host's services, which are few among many. A key is the program's number plus the row's key.
        self._own = storage.open(b"own")
        self._programs = storage.open(b"programs")
        self._members = storage.open(b"members")
        self._relays = storage.open(b"relays")
        self._meta = storage.open(b"meta")
        self._claims = Claims(storage)
        denials = Denials(storage)
        self._denials, self.add_denial, self.denials = denials.database, denials.add, denials.all
        self._notify_router = RouterNotifier(os.path.join(os.path.dirname(self.directory), SOCKET_NAME))
        self.marks = Marks(storage, self._services, self._own_keys, self._notify_router)
        self.records = Records(storage, partial(self._notify_router, [RECORDS]))
        self.policy = PolicyTable(storage, self.records, self._claims)
        self.engine_namespaces = EngineNamespaceTable(storage, self.records, self.program)
        self.cluster_ips = ClusterIps(storage)
        self.local_services = LocalServiceTable(storage)
        self.trust = TrustTable(storage)
        self.reservations = ReservationTable(storage)
        self.holds = HoldTable(storage, self.records, self._claims, self.policy, self.trust)
        self.own_ports = OwnPorts(storage)
        #: The addresses of single programs, by virtual IP and by those addresses. `table.instances` validates them.
        self.instances = RecordIndex(
            storage, self.records, INSTANCE, b"v", InstanceAddresses.from_record, lambda each: [each.vip]
        )
        self.instance_addresses = RecordIndex(
            storage, self.records, INSTANCE, b"i", InstanceAddresses.from_record, lambda each: each.addresses
        )
        #: The addresses that programs have had. They stay closed, because a service may be restarting.
        self.former_addresses = RecentAddresses(storage, b"former addresses")
        #: The addresses in the virtual range that outside DNS has returned, for the kernel generator.
        self.resolved_addresses = RecentAddresses(storage, b"resolved addresses")
        self._claims.on_released = self._on_address_released
        self.instances.on_removed = self._on_instance_removed
        self.host_addresses = RecordIndex(
            storage, self.records, HOST_ADDRESSES, b"h", RealAddresses.from_record, lambda each: each.addresses
        )

    @cached_property
    def grants(self) -> Grants:
        """The addresses that programs got for outside names, opened at first use. Raises OSError if that fails."""
        return Grants(self.directory)

    @cached_property
    def faults(self) -> FaultTable:
        """The injected faults. Ask `has_faults` first, so that a switch without any does not load their code."""

        return FaultTable(self._storage, self._meta, _FAULTS_UNTIL)

    def has_faults(self) -> bool:
        """Return whether an injected fault is in force."""
        with self._env.begin() as txn:
            until = txn.get(_FAULTS_UNTIL, db=self._meta)
        return until is not None and time.monotonic() < unpack(until)

    def close(self) -> None:
        if "grants" in vars(self):
            self.grants.close()
        self._storage.close()
        self._notify_router.close()

    def _on_address_released(self, address: bytes, txn: Any) -> None:
        if not is_link_local(address):  # a client without a name gets another address at each start
            self.former_addresses.add(address, txn)

    def _on_instance_removed(self, instance: InstanceAddresses, txn: Any) -> None:
        self.reservations.keep_addresses(instance, txn)
        self.holds.keep_hostname(instance, txn)
        for address in instance.addresses:
            self._on_address_released(address, txn)

    def _wake_watchers(self) -> None:
        if self._generations.is_dirty:
            with suppress(OSError):  # out of descriptors: the next write tries again
                watchers.wake(self.directory, watchers.SERVICES)
                if self._generations.is_all_dirty:
                    watchers.wake(self.directory, watchers.ACCESS)
                if self.holds.has_new_deadline:
                    watchers.wake(self.directory, watchers.HOLDS)
                    self.holds.has_new_deadline = False
                self._generations.is_dirty = self._generations.is_all_dirty = False

    def version(self) -> int:
        """Return the ID of the last write. Anything read at the same version is still valid."""
        with self._env.begin() as txn:
            return int(txn.id())

    def generation(self, vip: bytes) -> int:
        """Return a number that changes whenever a service or claim at this virtual IP may have changed."""
        with self._env.begin() as txn:
            return self._generations.of(vip, txn)

    def advance_version(self, vip: bytes) -> None:
        """Void what was cached about a virtual IP, after a change outside the table. Raises OSError if that is full."""
        with self._storage.transaction() as txn:
            self._generations.changed(vip, txn)

    def address_generations(self, more: Iterable[bytes] = ()) -> dict[bytes, int]:
        """Return the generation of each address that is claimed, reserved, a container's, or in `more`."""
        with self._env.begin() as txn:
            addresses = (*self._claims.all_vips(txn), *self.engine_namespaces.addresses(txn), *more)
            reserved = (*self.reservations.addresses(txn), *self.holds.addresses(txn))
            return {address: self._generations.of(address, txn) for address in {*addresses, *reserved}}

    # services -------------------------------------------------------------------------------------

    def lookup(
        self,
        vip: bytes,
        port: int,
        proto: int = TCP,
        client: Identity | None = None,
        more: Iterable[Service] = (),
    ) -> tuple[list[Service], bool]:
        """Return the instances at a virtual IP and port, this host's first, and whether any program has that IP.

        Instances whose claim to the IP has lost a conflict are visible only to clients with the same claim. `more` has
        local instances that are not in the table but must be treated as if they were. An IP whose claims are private is
        unclaimed for the clients of other users.
        """
        prefix = codec.service_prefix(vip, port, proto)
        with self._env.begin() as txn:
            rows = [self.marks.applied(row, txn) for row in more] if more else []
            cursor = txn.cursor(self._services)  # `with_prefix` is inlined, because every connect comes here
            if cursor.set_range(prefix):
                for key, value in cursor:
                    if not key.startswith(prefix):
                        break
                    rows.append(decode_service(value))
            barred = self._claims.barred(vip, txn, None if client is None or client.vip == vip else client.uid)
        if barred is False:
            return [], False
        if barred:
            rows = visible_rows(rows, barred, client)
        return rows, bool(rows) or barred is not None

    def _check_capacity(self) -> None:
        """Raise OSError if the remaining space is needed for deletions."""
        if self._env.info()["last_pgno"] < self._max_pages:
            return
        with self._env.begin() as txn:
            databases = [self._services, self._own, self._programs, self._denials, self._members, self._relays]
            databases += [
                part.database for part in (self._generations, self.records, self.engine_namespaces, self.cluster_ips)
            ]
            stats = [txn.stat(database) for database in (*databases, self.cluster_ips.by_name, *self._claims.databases)]
        if sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats) >= self._max_pages:
            raise OSError(errno.ENOSPC, "it is full")

    def put_service(self, row: Service, *, takes_over: bool = False) -> None:
        """Write a local row, with its current health or drain state. Raises OSError if the table is full.

        Only with `takes_over` does it replace another program's, so a late write cannot take a row from its successor.
        """
        self._check_capacity()
        key = service_key(row)
        with self._storage.transaction() as txn:
            row = self.marks.applied(row, txn)
            before = txn.get(key, db=self._services)
            if (previous := read_service(before) if before else None) and previous.program != row.program:
                if not takes_over:
                    return
                txn.delete(_ID.pack(previous.program) + key, db=self._own)
            txn.put(key, codec.encode_service(row), db=self._services)
            txn.put(_ID.pack(row.program) + key, b"", db=self._own)
            self._generations.changed(row.vip, txn)
        self._notify_router([key])
        events.add(self.directory, event.of_service(previous, row))

    def delete_services(self, rows: list[Service]) -> int:
        """Delete those of `rows` that are this host's. Return how many of them still existed."""
        keys = [service_key(row) for row in rows if not row.remote]
        if not keys:
            return 0
        deletions: list[event.Event] = []
        for start in range(0, len(keys), BATCH_SIZE):
            with self._storage.transaction() as txn:
                for key in keys[start : start + BATCH_SIZE]:
                    deletions += self._delete(key, txn)
        self._notify_router(keys)
        events.add(self.directory, deletions)
        return len(deletions)

    def _delete(self, key: bytes, txn: Any) -> list[event.Event]:
        """Delete the row at `key`. Return its event if it was a row of this host."""
        self._generations.changed(vip_of_key(key), txn)
        value = txn.pop(key, db=self._services)
        is_local = codec.host_of_key(key) == codec.OWN_HOST_ID
        if value is None or not (is_local or self._claims.own(vip_of_key(key), txn)):
            return []
        if (row := read_service(value)).proto == TCP:
            self.own_ports.add_served(row, txn)
        if not is_local:
            return []
        txn.delete(_ID.pack(row.program) + key, db=self._own)
        return event.of_service(row, None)

    def services(self, program: int | None = None, proto: int | None = None) -> list[Service]:
        """Return this host's rows, optionally only those of one program or one protocol."""
        with self._env.begin() as txn:
            values = (txn.get(key, db=self._services) for key in self._own_keys(program, txn))
            rows = [decode_service(value) for value in values if value is not None]
        return [row for row in rows if proto in (None, row.proto)]

    def vips_serving(self, port: int, proto: int) -> set[bytes]:
        """Return the virtual IPs at which this host has a row for a port."""
        with self._env.begin() as txn:
            keys = self._own_keys(None, txn)
        return {vip_of_key(key) for key in keys if key.startswith(service_prefix(vip_of_key(key), port, proto))}

    def _own_keys(self, program: int | None, txn: Any) -> list[bytes]:
        prefix = b"" if program is None else _ID.pack(program)
        return [key[_ID.size :] for key, _ in with_prefix(txn, self._own, prefix)]

    def service(self, key: bytes) -> Service | None:
        with self._env.begin() as txn:
            value = txn.get(key, db=self._services)
            return None if value is None else decode_service(value)

    def all_services(self) -> Iterator[Service]:
        with self._env.begin() as txn:
            for value in txn.cursor(self._services).iternext(keys=False):
                yield read_service(value)

    def under(self, vip: bytes) -> list[Service]:
        """Return the rows at a virtual IP, for all ports and hosts."""
        with self._env.begin() as txn:
            return [decode_service(value) for _, value in with_prefix(txn, self._services, vip)]

    # rows of other hosts, for the router ------------------------------------------------------------

    def host_keys(self, host: str) -> list[bytes]:
        wanted_id = host_id(host)
        with self._env.begin() as txn:
            keys = txn.cursor(self._services).iternext(keys=True, values=False)
            return [bytes(key) for key in keys if codec.host_of_key(key) == wanted_id]

    def replace_host_rows(self, host: str, rows: Iterable[Service]) -> None:
        new: dict[bytes, Service | None] = {service_key(row): row for row in rows}
        removed = dict.fromkeys(key for key in self.host_keys(host) if key not in new)
        self.apply_host_changes(host, removed | new)

    def apply_host_changes(self, host: str, changes: Mapping[bytes, Service | None]) -> None:
        """Write another host's rows in batches; None deletes one. Raises ValueError unless all are that host's."""
        self.apply_changes({host: changes})

    def apply_changes(self, changes: Mapping[str, Mapping[bytes, Service | None]]) -> None:
        """Do `apply_host_changes` for several hosts. Up to `BATCH_SIZE` changes of one host appear together."""
        batches: list[list[tuple[bytes, Service | None]]] = [[]]
        for host, of_host in changes.items():
            wanted_id = host_id(host)
            if wanted_id == codec.OWN_HOST_ID or not all(
                codec.host_of_key(key) == wanted_id and (row is None or (row.host == host and service_key(row) == key))
                for key, row in of_host.items()
            ):
                raise ValueError(f"rows that are not of host {host!r}")
            if len(batches[-1]) + len(of_host) > BATCH_SIZE:
                batches.append([])
            batches[-1] += of_host.items()
        for items in batches:
            self._write_services(items)

    def _write_services(self, items: Sequence[tuple[bytes, Service | None]]) -> None:
        for batch in self._storage.batches(items, BATCH_SIZE):
            values = [None if row is None else codec.encode_service(row) for _, row in batch]
            with self._storage.transaction() as txn:
                for (key, _), value in zip(batch, values, strict=True):
                    if value is None:
                        self._delete(key, txn)
                    else:
                        txn.put(key, value, db=self._services)
                        self._generations.changed(vip_of_key(key), txn)

    def relay(self, host: str) -> PeerEndpoint | None:
        """Return the endpoint at which a host's relay receives other hosts' datagrams, or None."""
        with self._env.begin() as txn:
            value = txn.get(host_id(host), db=self._relays)
        if value is None:
            return None
        _, address, port, incarnation = unpack(value)
        return PeerEndpoint((address, port), incarnation)

    def set_relay(self, host: str, endpoint: PeerEndpoint | None) -> None:
        """Write a host's relay endpoint; None deletes it. Raises OSError if the disk is full."""
        value = None if endpoint is None else pack([host, *endpoint.address, endpoint.incarnation])
        with self._storage.transaction() as txn:
            put_or_delete(txn, self._relays, host_id(host), value)
        if not host:
            self._notify_router([])  # without keys, it compares everything
        elif endpoint is not None:
            watchers.wake(self.directory, watchers.RELAYS)

    def relay_addresses(self) -> dict[bytes, tuple[str, int]]:
        """Return the address of each host's relay, by its incarnation."""
        with self._env.begin() as txn:
            relays = map(unpack, txn.cursor(self._relays).iternext(keys=False))
            return {incarnation: (address, port) for _, address, port, incarnation in relays}

    def hosts(self) -> set[str]:
        """Return the other hosts that have anything in the table."""
        with self._env.begin() as txn:
            hosts = self._claims.hosts(txn)
            hosts |= {str(unpack(value)[0]) for value in txn.cursor(self._relays).iternext(keys=False)}
            samples = one_of_each_host(txn.cursor(self._services), codec.host_of_key)
            hosts |= {read_service(value).host for value in samples}
        return (hosts | self.records.hosts()) - {""}

    def counts(self) -> Counter[str]:
        """Return the number of rows of each other host."""
        with self._env.begin() as txn:
            keys = txn.cursor(self._services).iternext(keys=True, values=False)
            count = Counter(map(codec.host_of_key, keys))
        return Counter({host: count[host_id(host)] for host in self.hosts()})

    def members(self) -> dict[str, dict[str, Any]]:
        """Return the router's record of each cluster member, by name. It is empty outside a cluster."""
        with self._env.begin() as txn:
            return {bytes(key).decode(): unpack(value) for key, value in txn.cursor(self._members)}

    def set_members(self, changes: Mapping[str, dict[str, Any] | None]) -> None:
        """Write members' records; None deletes one."""
        for batch in self._storage.batches(list(changes.items()), BATCH_SIZE):
            with self._storage.transaction() as txn:
                for name, record in batch:
                    put_or_delete(txn, self._members, name.encode(), None if record is None else pack(record))

    def announce_drain(self) -> None:
        """Tell other hosts whether this one is drained. Raises OSError if the disk is full."""
        self.records.put(DRAINED, "", True if DRAIN in self.marks.of(HOST) else None)

    def drained_hosts(self) -> set[str]:
        return {record.host for record in self.records.of_kind(DRAINED) if record.value is True}

    def forget_cluster(self) -> None:
        """Delete everything about other hosts, after this host has left its cluster."""
        for host in self.hosts():
            self.replace_host_rows(host, [])
            self.apply_host_claims(host, dict.fromkeys(self.vips_of_host(host), ()))
            self.set_relay(host, None)
            self.records.apply(host, dict.fromkeys(self.records.of_host(host)))
        self.set_members(dict.fromkeys(self.members()))
        self.policy.set_refused_hosts(())
        self.set_own_name("")
        self.trust.put(None, {})
        self.reservations.write(dict.fromkeys(self.reservations.all()))
        self.holds.end(lambda hold: bool(hold.claim.host) or hold.is_secure)
        self.records.apply("", {name: None for name in self.records.of_host("") if name[0] in (NOTICES, STOPPED)})
        for kind in (*RECORD_KINDS, HOST_ADDRESSES, SAVE_ERROR, FORGOTTEN):
            if self.records.get(kind, "") is not None:
                self.records.put(kind, "", None)

    # programs and names ---------------------------------------------------------------------------

    def put_program(self, number: int, record: dict[str, Any]) -> None:
        with self._storage.transaction() as txn:
            before = txn.replace(_ID.pack(number), pack(record), db=self._programs)
            self._note_openings(txn, record, before and unpack(before))
        events.add(self.directory, event.of_program(number, before and unpack(before), record))
        gateways.put_publications(self.records, number, record)

    def delete_program(self, number: int) -> None:
        """Delete a program's record and its rows. The last batch of rows goes in one transaction with the record."""
        gateways.put_publications(self.records, number, None)
        if self.records.get(port_blocks.RECORD, str(number)) is not None:
            self.records.put(port_blocks.RECORD, str(number), None)
        with self._env.begin() as txn:
            excess_keys = self._own_keys(number, txn)[BATCH_SIZE:]
        deletions: list[event.Event] = []
        for batch in self._storage.batches(excess_keys, BATCH_SIZE):
            with self._storage.transaction() as txn:
                for key in batch:
                    deletions += self._delete(key, txn)
        with self._storage.transaction() as txn:
            before = txn.pop(_ID.pack(number), db=self._programs)
            self._note_openings(txn, before and unpack(before))
            self.marks.forget(number, txn)
            remaining_keys = self._own_keys(number, txn)
            for key in remaining_keys:
                deletions += self._delete(key, txn)
        if remaining_keys:
            self._notify_router([*remaining_keys, *excess_keys])
        events.add(self.directory, deletions + event.of_program(number, before and unpack(before), None))

    def programs(self) -> dict[int, dict[str, Any]]:
        with self._env.begin() as txn:
            return {_ID.unpack(key)[0]: unpack(value) for key, value in txn.cursor(self._programs)}

    def program(self, number: int) -> dict[str, Any] | None:
        with self._env.begin() as txn:
            value = txn.get(_ID.pack(number), db=self._programs)
            return None if value is None else unpack(value)

    def grantees(self) -> set[int]:
        """Return the numbers under which the programs have grants. Those of one container share a number."""
        return {record.get("grantee", number) for number, record in self.programs().items()}

    def program_count(self) -> int:
        with self._env.begin() as txn:
            return int(txn.stat(self._programs)["entries"])

    def set_claims(self, vip: bytes, claims: list[Claim]) -> None:
        """Replace this host's claims to a virtual IP. An empty list releases it."""
        with self._storage.transaction() as txn:
            self._claims.set_own(vip, claims, txn)
            if not claims:
                self.own_ports.release(vip, txn)
        self._notify_router([vip])

    def apply_host_claims(self, host: str, changes: Mapping[bytes, Sequence[Claim]]) -> None:
        """Write another host's claims; an empty list releases an IP. Raises ValueError unless all are that host's."""
        self.apply_claims({host: changes})

    def apply_claims(self, changes: Mapping[str, Mapping[bytes, Sequence[Claim]]]) -> None:
        """Do `apply_host_claims` for several hosts, which is much faster if they share a virtual IP."""
        self._claims.apply(changes)

    def claims_of_host(self, host: str) -> dict[bytes, list[Claim]]:
        with self._env.begin() as txn:
            return self._claims.of_host(host, txn)

    def vips_of_host(self, host: str) -> list[bytes]:
        with self._env.begin() as txn:
            return self._claims.vips_of(host, txn)

    def own_claims(self, vip: bytes) -> list[Claim]:
        with self._env.begin() as txn:
            return self._claims.own(vip, txn)

    def claims(self, vip: bytes) -> list[Claim]:
        """Return the claims of all hosts to a virtual IP, except those that have lost a conflict."""
        with self._env.begin() as txn:
            return self._claims.admitted(vip, txn)

    def all_claims(self) -> list[Claim]:
        """Return what `claims` does, for all virtual IPs."""
        with self._env.begin() as txn:
            return [claim for vip in self._claims.all_vips(txn) for claim in self._claims.admitted(vip, txn)]

    def own_name(self) -> str:
        with self._env.begin() as txn:
            return self._claims.own_name(txn)

    def set_own_name(self, name: str) -> None:
        """Set this host's member name, which breaks ties between claims. It is "" outside a cluster."""
        self._claims.set_own_name(name)

    def epoch(self) -> int:
        """Return the number that grows with each start of the router (cluster.replica), or 0 if there is none."""
        with self._env.begin() as txn:
            value = txn.get(b"epoch", db=self._meta)
        return 0 if value is None else int(unpack(value))

    def set_epoch(self, epoch: int) -> None:
        with self._storage.transaction() as txn:
            txn.put(b"epoch", pack(epoch), db=self._meta)

    def focus(self) -> dict[str, Any] | None:
        """Return the document of this host's `model.apps.focus.FocusState`, or None if there is none."""
        with self._env.begin() as txn:
            value = txn.get(b"focus", db=self._meta)
        return None if value is None else dict(unpack(value))

    def set_focus(self, document: dict[str, Any]) -> None:
        with self._storage.transaction() as txn:
            txn.put(b"focus", pack(document), db=self._meta)
            txn.put(_OPENINGS, pack(txn.id()), db=self._meta)

    def forwards(self) -> dict[tuple[int, int], int]:
        """Return the program that `--forward` leads to, by user and port of the machine's localhost."""
        with self._env.begin() as txn:
            value = txn.get(b"forwards", db=self._meta)
        return {} if value is None else {(uid, port): program for uid, port, program in unpack(value)}

    def set_forwards(self, forwards: dict[tuple[int, int], int]) -> None:
        with self._storage.transaction() as txn:
            txn.put(b"forwards", pack([[*key, program] for key, program in forwards.items()]), db=self._meta)
            txn.put(_OPENINGS, pack(txn.id()), db=self._meta)

    def openings_version(self) -> int:
        """Return a number that changes with the focus, and with programs that may have opened or forwarded ports."""
        with self._env.begin() as txn:
            value = txn.get(_OPENINGS, db=self._meta)
        return 0 if value is None else int(unpack(value))

    def _note_openings(self, txn: Any, *records: dict[str, Any] | None) -> None:
        for record in filter(None, records):
            if record.get("options", {}).get("open") or app_tags.file_digests(app_tags.pairs(record.get("tags", ()))):
                txn.put(_OPENINGS, pack(txn.id()), db=self._meta)

    def reservation_at(self, address: bytes) -> Reservation | Hold | None:
        """Return what keeps an address that no program has from leading outside."""
        reservation = self.reservations.at(address)
        hold = self.holds.at(address)
        # A reservation outlasts its claim for a moment, although the host is there and the program has merely ended.
        return hold if reservation is None or (hold and hold.claim.host == reservation.host) else reservation

    def vip_of(self, name: str, uid: int | None = None) -> bytes | None:
        """Return the virtual IP of a name. With `uid`, other users' private claims do not count."""
        with self._env.begin() as txn:
            return self._claims.vip_of(name, txn, uid)

    def audience(self, vip: bytes) -> list[int] | None:
        """Return the only users whose programs see a virtual IP, or None if its claims are not private."""
        with self._env.begin() as txn:
            return self._claims.audience(vip, txn)

    def is_hidden(self, vip: bytes, uid: int | None) -> bool:
        """Return whether private claims hide a virtual IP from a user, or for None, from some users."""
        return (audience := self.audience(vip)) is not None and uid not in audience

    def is_claimed_for(self, vip: bytes, uid: int | None) -> bool:
        """Return whether an address is a virtual IP for the programs of a user, or for None, of all users."""
        return self.names_of(vip) is not None and not self.is_hidden(vip, uid)

    def vips_below(self, name: str) -> list[bytes]:
        """Return the virtual IPs of the subdomains of a name."""
        with self._env.begin() as txn:
            return self._claims.vips_below(name, txn)

    def names_of(self, vip: bytes) -> list[str] | None:
        """Return the names at a virtual IP, or None if it is unclaimed."""
        with self._env.begin() as txn:
            return self._claims.names(vip, txn)
