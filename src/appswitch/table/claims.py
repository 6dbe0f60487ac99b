"""Stores the *claims* of all hosts in the service table. A claim says that a user's program has a name and virtual IP.

Claims to one address can conflict. On each change, `virtual_ip.settle` *admits* the earliest, by logical timestamp
(*stamp*), and *bars* those in conflict with it. The result is stored too, so that a reader needs only one lookup:

    claims    virtual IP + host ID -> [host, [[name, uid, derived, open, stamp], ...]]
    owners    virtual IP -> [barred claims, admitted names]
    names     name -> [[stamp, host, virtual IP], ...], earliest first
    meta      the latest stamp, this host's name, the name for which claims were last settled, and `epoch`
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from appswitch.model.identity import Claim
from appswitch.model.virtual_ip import settle
from appswitch.table.codec import OWN_HOST_ID, host_id, pack, unpack
from appswitch.table.generations import Generations
from appswitch.table.writing import TableWriter

#: The number of other hosts' virtual IPs that are written in one transaction.
BATCH_SIZE = 10
_VIP_SIZE = 16
_STAMP, _SELF, _SETTLED, _EPOCH = b"stamp", b"self", b"settled", b"epoch"

#: The prefix of the stored value for a virtual IP without barred claims. Every lookup tests it, to avoid unpacking.
_NONE_BARRED = pack([[], []])[:2]

Barred = list[tuple[bytes, str | None, int]]
"""The host ID, name and uid of each claim to a virtual IP that has lost a conflict."""


class Claims:
    """The claims databases in the LMDB environment of a `Table`. In arguments, the host "" is this host."""

    def __init__(self, env: Any, writer: TableWriter, generations: Generations, *, create: bool) -> None:
        self._writer, self._generations = writer, generations
        self._claims = env.open_db(b"claims", create=create)
        #: An index of the virtual IPs that this host claims, which are few among many.
        self._own = env.open_db(b"own claims", create=create)
        self._owners = env.open_db(b"owners", create=create)
        self._names = env.open_db(b"names", create=create)
        self._meta = env.open_db(b"meta", create=create)
        self.databases = (self._claims, self._own, self._owners, self._names, self._meta)
        #: Called with a virtual IP, its admitted claims and the transaction whenever those claims may have changed.
        self.on_settled: Callable[[bytes, Sequence[Claim], Any], None] = lambda vip, admitted, txn: None

    # readers -----------------------------------------------------------------------------------------

    def names(self, vip: bytes, txn: Any) -> list[str] | None:
        """Return the names at a virtual IP, or None if it is unclaimed."""
        value = txn.get(vip, db=self._owners)
        return None if value is None else list(unpack(value)[1])

    def barred(self, vip: bytes, txn: Any) -> Barred | None:
        """Return the barred claimants of a virtual IP, or None if it is unclaimed."""
        value = txn.get(vip, db=self._owners)
        if value is None or value.startswith(_NONE_BARRED):
            return None if value is None else []
        return [(host, name, uid) for host, name, uid in unpack(value)[0]]

    def all_vips(self, txn: Any) -> list[bytes]:
        return list(txn.cursor(self._owners).iternext(values=False))

    def vip_of(self, name: str, txn: Any) -> bytes | None:
        value = txn.get(_name_key(name), db=self._names) if 0 < len(name) < 400 else None
        return None if value is None else bytes(unpack(value)[0][2])

    def admitted(self, vip: bytes, txn: Any) -> list[Claim]:
        """Return the admitted claims of all hosts to a virtual IP. This host's claims have an empty `host`."""
        this_host = self.own_name(txn)
        claims = settle(self._all_claims(vip, this_host, txn)).admitted
        return [replace(claim, host="") if claim.host == this_host else claim for claim in claims]

    def of_host(self, host: str, txn: Any) -> dict[bytes, list[Claim]]:
        stored = ((vip, txn.get(vip + host_id(host), db=self._claims)) for vip in self.vips_of(host, txn))
        return {vip: _decode(vip, value) for vip, value in stored if value is not None}

    def vips_of(self, host: str, txn: Any) -> list[bytes]:
        if not host:
            return [bytes(key) for key in txn.cursor(self._own).iternext(keys=True, values=False)]
        wanted_id = host_id(host)
        keys = txn.cursor(self._claims).iternext(keys=True, values=False)
        return [bytes(key[:_VIP_SIZE]) for key in keys if key[_VIP_SIZE:] == wanted_id]

    def own(self, vip: bytes, txn: Any) -> list[Claim]:
        """Return this host's claims to a virtual IP."""
        value = txn.get(vip + OWN_HOST_ID, db=self._claims)
        return [] if value is None else _decode(vip, value)

    def hosts(self, txn: Any) -> set[str]:
        return {unpack(value)[0] for value in one_of_each_host(txn.cursor(self._claims), lambda key: key[_VIP_SIZE:])}

    def epoch(self, txn: Any) -> int:
        """Return the number that grows with each start of this host's replication (cluster.replica), or 0."""
        value = txn.get(_EPOCH, db=self._meta)
        return 0 if value is None else int(unpack(value))

    def set_epoch(self, epoch: int, txn: Any) -> None:
        txn.put(_EPOCH, pack(epoch), db=self._meta)

    # writers -----------------------------------------------------------------------------------------

    def set_own(self, vip: bytes, claims: Sequence[Claim], txn: Any) -> None:
        """Replace this host's claims to a virtual IP. A new claim gets a stamp later than all known ones."""
        stamps = {(claim.name, claim.uid, claim.derived): claim.stamp for claim in self.own(vip, txn)}
        new_stamp = self._latest_stamp(txn) + 1
        stamped = {
            replace(claim, host="", stamp=stamps.get((claim.name, claim.uid, claim.derived), new_stamp))
            for claim in claims
        }
        if any(claim.stamp == new_stamp for claim in stamped):
            txn.put(_STAMP, pack(new_stamp), db=self._meta)
        self._write("", vip, sorted(stamped, key=lambda claim: (claim.stamp, claim.name or "", claim.uid)), txn)

    def apply(self, host: str, changes: Mapping[bytes, Sequence[Claim]]) -> None:
        """Write another host's claims in batches. An empty list releases a virtual IP."""
        if host_id(host) == OWN_HOST_ID or any(claim.host != host for claims in changes.values() for claim in claims):
            raise ValueError(f"claims that are not of host {host!r}")
        items = list(changes.items())
        for batch in self._writer.batches(items, BATCH_SIZE):
            with self._writer.transaction() as txn:
                latest = before = self._latest_stamp(txn)
                for vip, claims in batch:
                    latest = max([latest, *(claim.stamp for claim in claims)])
                    self._write(host, vip, claims, txn)
                if latest > before:
                    txn.put(_STAMP, pack(latest), db=self._meta)

    def set_own_name(self, name: str) -> None:
        """Set this host's member name ("" outside a cluster), which breaks ties, and settle its claims again."""
        with self._writer.transaction() as txn:
            if bytes(txn.get(_SETTLED, b"", db=self._meta)).decode() == name:
                return
            txn.put(_SELF, name.encode(), db=self._meta)
            self._generations.all_changed(txn)  # policy rules can select by host name
            vips = self.vips_of("", txn)  # the name cannot affect other addresses
        for batch in self._writer.batches(vips, BATCH_SIZE):
            with self._writer.transaction() as txn:
                for vip in batch:
                    self._settle(vip, txn)
        with self._writer.transaction() as txn:  # written last, so that the work is repeated after a crash
            txn.put(_SETTLED, name.encode(), db=self._meta)

    # ---------------------------------------------------------------------------------------------------

    def _write(self, host: str, vip: bytes, claims: Sequence[Claim], txn: Any) -> None:
        key = vip + host_id(host)
        if claims:
            fields = [[claim.name, claim.uid, claim.derived, claim.open, claim.stamp] for claim in claims]
            txn.put(key, pack([host, fields]), db=self._claims)
        else:
            txn.delete(key, db=self._claims)
        if not host and claims:
            txn.put(vip, b"", db=self._own)
        elif not host:
            txn.delete(vip, db=self._own)
        self._settle(vip, txn)

    def _settle(self, vip: bytes, txn: Any) -> None:
        """Recompute the stored result for a virtual IP from all claims to it."""
        self._generations.changed(vip, txn)
        old_names = self.names(vip, txn)
        this_host = self.own_name(txn)
        admitted, barred = settle(self._all_claims(vip, this_host, txn))
        self.on_settled(vip, admitted, txn)
        earliest_by_name: dict[str, Claim] = {}
        for claim in admitted:
            if claim.name:
                earliest_by_name.setdefault(claim.name, claim)
        for name in {*earliest_by_name, *(old_names or ())}:
            self._set_address(name, vip, earliest_by_name.get(name), txn)
        if admitted:
            ids = [
                [OWN_HOST_ID if claim.host == this_host else host_id(claim.host), claim.name, claim.uid]
                for claim in barred
            ]
            txn.put(vip, pack([ids, sorted(earliest_by_name)]), db=self._owners)
        elif old_names is not None:
            txn.delete(vip, db=self._owners)

    def _set_address(self, name: str, vip: bytes, claim: Claim | None, txn: Any) -> None:
        """Add a virtual IP to a name, or remove it if `claim` is None. A name resolves to the one claimed earliest."""
        key = _name_key(name)
        value = txn.get(key, db=self._names)
        addresses = [item for item in (unpack(value) if value is not None else []) if item[2] != vip]
        if claim is not None:
            addresses.append([claim.stamp, claim.host, vip])
        if addresses:
            txn.put(key, pack(sorted(addresses)), db=self._names)
        elif value is not None:
            txn.delete(key, db=self._names)

    def _all_claims(self, vip: bytes, own: str, txn: Any) -> list[Claim]:
        """Return every host's claims to a virtual IP, with this host's under its member name."""
        claims: list[Claim] = []
        cursor = txn.cursor(self._claims)
        if cursor.set_range(vip):
            for key, value in cursor:
                if key[:_VIP_SIZE] != vip:
                    break
                claims += _decode(vip, value)
        return [replace(claim, host=own) if claim.host == "" else claim for claim in claims]

    def own_name(self, txn: Any) -> str:
        return bytes(txn.get(_SELF, b"", db=self._meta)).decode()

    def _latest_stamp(self, txn: Any) -> int:
        value = txn.get(_STAMP, db=self._meta)
        return 0 if value is None else int(unpack(value))


def one_of_each_host(cursor: Any, host_of: Callable[[bytes], bytes]) -> list[bytes]:
    """Return the value of each host's first key."""
    by_host: dict[bytes, bytes] = {}
    for key in cursor.iternext(keys=True, values=False):
        if (host := host_of(key)) not in by_host:
            by_host[host] = bytes(cursor.value())
    return list(by_host.values())


def _name_key(name: str) -> bytes:
    """Return a name's key. The labels are reversed, so that its subdomains sort directly after it."""
    return ".".join(reversed(name.split("."))).encode()


def _decode(vip: bytes, value: bytes) -> list[Claim]:
    host, fields = unpack(value)
    return [Claim(name, vip, uid, derived, open_, stamp, host) for name, uid, derived, open_, stamp in fields]


def visible_rows(rows: Iterable[Any], barred: Barred, client: tuple[bytes, str | None, int] | None) -> list[Any]:
    """Return the rows that `client` (virtual IP, name, uid) sees: if barred, its own; otherwise all but the barred."""
    barred_claimants = {(name, uid) for _, name, uid in barred}
    rows = list(rows)
    barred_rows = [row for row in rows if (host_id(row.host), row.name, row.uid) in set(barred)]
    if client is not None and barred_rows and client[0] == barred_rows[0].vip and client[1:] in barred_claimants:
        return [row for row in barred_rows if (row.name, row.uid) == client[1:]]
    return [row for row in rows if row not in barred_rows]
