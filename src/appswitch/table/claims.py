"""Stores the *claims* of all hosts in the service table. A claim says that a user's program has a name and virtual IP.

Claims to one address can conflict. On each change, `virtual_ip.settle` *admits* the earliest, by logical timestamp
(*stamp*), and *bars* those in conflict with it. The result is stored too, so that a reader needs only one lookup.
The databases are:

    claims    virtual IP + host ID -> [host, [the fields of each `Claim`: name, uid, derived, open, stamp, private]]
    owners    virtual IP -> [barred claims, admitted names, audience]
    names     name -> [[stamp, host, virtual IP, audience], ...], earliest first
    meta      the latest stamp, this host's name, and the host name for which claims were last settled

Only private claims have an *audience*, the users who see them (`model.private_claims`). Others lack the last fields.

If two users take one name or address during a partition, the first keeps it. The other's programs are then
unreachable until they are restarted, or the first user's programs end.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Literal

from appswitch.model import private_claims
from appswitch.model.identity import Claim, Identity
from appswitch.model.service import Service
from appswitch.model.virtual_ip import settle
from appswitch.table.changes import SHARED_CLAIMS, wake
from appswitch.table.codec import OWN_HOST_ID, host_id, pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: The number of other hosts' virtual IPs that are written in one transaction.
BATCH_SIZE = 10
_VIP_SIZE = 16
_STAMP, _SELF, _SETTLED = b"stamp", b"self", b"settled"
#: Longer names cannot be claimed, and might exceed LMDB's limit for a key.
_NAME_LENGTH_LIMIT = 400
#: A name has a list of entries, earliest first: [stamp, host, virtual IP], and then the audience if the name is
#: private.
_NAME_VIP, _NAME_AUDIENCE = 2, -1
_PUBLIC_NAME_FIELDS = 3

#: The prefix of the stored value without barred claims or an audience. Every lookup tests it, to avoid unpacking.
_NONE_BARRED = pack([[], []])[:2]

#: The host ID, name and uid of each claim to a virtual IP that has lost a conflict.
Barred = list[tuple[bytes, str | None, int]]


class Claims:
    """The claims databases. In arguments, the host "" is this host, and `txn` is an LMDB transaction."""

    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self._claims = storage.open(b"claims")
        #: An index of the virtual IPs that this host claims, which are few among many.
        self._own = storage.open(b"own claims")
        self._owners = storage.open(b"owners")
        self._names = storage.open(b"names")
        self._meta = storage.open(b"meta")
        self.databases = (self._claims, self._own, self._owners, self._names, self._meta)
        #: Called with a virtual IP, its admitted claims and the transaction whenever those claims may have changed.
        self.on_settled: Callable[[bytes, Sequence[Claim], Any], None] = lambda vip, admitted, txn: None
        #: Called with a virtual IP that no host claims any more, and the transaction.
        self.on_released: Callable[[bytes, Any], None] = lambda vip, txn: None
        #: Called with a name that a virtual IP has gained, or None if that was unclaimed, the IP and the transaction.
        self.on_begun: Callable[[str | None, bytes, Any], None] = lambda name, vip, txn: None
        #: Called with the last claim to a name at its virtual IP, or to a nameless virtual IP, and the transaction.
        self.on_ended: Callable[[Claim, Any], None] = lambda claim, txn: None

    # readers -----------------------------------------------------------------------------------------

    def names(self, vip: bytes, txn: Any) -> list[str] | None:
        """Return the names at a virtual IP, or None if it is unclaimed."""
        value = txn.get(vip, db=self._owners)
        return None if value is None else list(unpack(value)[1])

    def barred(self, vip: bytes, txn: Any, uid: int | None = None) -> Barred | Literal[False] | None:
        """Return the barred claimants of a virtual IP, None if it is unclaimed, or False if it is hidden from `uid`."""
        value = txn.get(vip, db=self._owners)
        if value is None or value.startswith(_NONE_BARRED):
            return None if value is None else []
        barred, _, *audience = unpack(value)
        if audience and uid is not None and uid not in audience[0]:
            return False
        return [(host, name, user) for host, name, user in barred]

    def audience(self, vip: bytes, txn: Any) -> list[int] | None:
        """Return the only users who see the claims to a virtual IP, or None if they are not private."""
        value = txn.get(vip, db=self._owners)
        if value is None or value.startswith(_NONE_BARRED):
            return None
        _, _, *audience = unpack(value)
        return list(audience[0]) if audience else None

    def all_vips(self, txn: Any) -> list[bytes]:
        return list(txn.cursor(self._owners).iternext(values=False))

    def vip_of(self, name: str, txn: Any, uid: int | None = None) -> bytes | None:
        """Return the virtual IP of a name. With `uid`, skip the claims that are hidden from that user."""
        value = txn.get(_name_key(name), db=self._names) if 0 < len(name) < _NAME_LENGTH_LIMIT else None
        for item in () if value is None else unpack(value):
            if len(item) == _PUBLIC_NAME_FIELDS or uid is None or uid in item[_NAME_AUDIENCE]:
                return bytes(item[_NAME_VIP])
        return None

    def vips_below(self, name: str, txn: Any) -> list[bytes]:
        """Return the virtual IPs of the subdomains of a name."""
        subdomains = with_prefix(txn, self._names, _name_key(name) + b".")
        earliest_entries = (unpack(value)[0] for _, value in subdomains)
        return [bytes(entry[_NAME_VIP]) for entry in earliest_entries]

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
        return self._stored("", vip, txn)

    def _stored(self, host: str, vip: bytes, txn: Any) -> list[Claim]:
        value = txn.get(vip + host_id(host), db=self._claims)
        return [] if value is None else _decode(vip, value)

    def hosts(self, txn: Any) -> set[str]:
        return {unpack(value)[0] for value in one_of_each_host(txn.cursor(self._claims), lambda key: key[_VIP_SIZE:])}

    # writers -----------------------------------------------------------------------------------------

    def set_own(self, vip: bytes, claims: Sequence[Claim], txn: Any) -> None:
        """Replace this host's claims to a virtual IP. A new claim gets a stamp later than all known ones."""
        replaced = self.own(vip, txn)
        stamps = {(claim.name, claim.uid, claim.derived): claim.stamp for claim in replaced}
        new_stamp = self._latest_stamp(txn) + 1
        stamped = {
            replace(claim, host="", stamp=stamps.get((claim.name, claim.uid, claim.derived), new_stamp))
            for claim in claims
        }
        if any(claim.stamp == new_stamp for claim in stamped):
            txn.put(_STAMP, pack(new_stamp), db=self._meta)
        # A program that an earlier release has started may share its stamp with a private one. It is the earlier.
        ordered = sorted(stamped, key=lambda claim: (claim.stamp, claim.name or "", claim.uid, claim.private))
        self._write("", vip, ordered, txn)
        self._settle(vip, txn, replaced)

    def apply(self, changes: Mapping[str, Mapping[bytes, Sequence[Claim]]]) -> None:
        """Write other hosts' claims, given by host and virtual IP, in batches. An empty list releases a virtual IP.

        Each virtual IP is settled once for all of these hosts, because that reads the claims of every host.
        """
        by_vip: defaultdict[bytes, dict[str, Sequence[Claim]]] = defaultdict(dict)
        for host, of_host in changes.items():
            for vip, claims in of_host.items():
                if host_id(host) == OWN_HOST_ID or any(claim.host != host for claim in claims):
                    raise ValueError(f"claims that are not of host {host!r}")
                by_vip[vip][host] = claims
        for batch in self._storage.batches(list(by_vip.items()), BATCH_SIZE):
            with self._storage.transaction() as txn:
                latest = before = self._latest_stamp(txn)
                for vip, by_host in batch:
                    replaced = []
                    for host, claims in by_host.items():
                        replaced += self._stored(host, vip, txn)
                        latest = max([latest, *(claim.stamp for claim in claims)])
                        self._write(host, vip, claims, txn)
                    self._settle(vip, txn, replaced)
                if latest > before:
                    txn.put(_STAMP, pack(latest), db=self._meta)
                claimed = [vip for vip, by_host in batch if any(by_host.values())]
                is_shared = any(txn.get(vip, db=self._own) is not None for vip in claimed)
            if is_shared:
                with suppress(OSError):  # out of descriptors
                    wake(self._storage.path, SHARED_CLAIMS)

    def set_own_name(self, name: str) -> None:
        """Set this host's member name ("" outside a cluster), which breaks ties, and settle its claims again."""
        with self._storage.transaction() as txn:
            if bytes(txn.get(_SETTLED, b"", db=self._meta)).decode() == name:
                return
            txn.put(_SELF, name.encode(), db=self._meta)
            self._storage.generations.all_changed(txn)  # policy rules can select by host name
            vips = self.vips_of("", txn)  # the name cannot affect other addresses
        for batch in self._storage.batches(vips, BATCH_SIZE):
            with self._storage.transaction() as txn:
                for vip in batch:
                    self._settle(vip, txn)
        with self._storage.transaction() as txn:  # written last, so that the work is repeated after a crash
            txn.put(_SETTLED, name.encode(), db=self._meta)

    def _write(self, host: str, vip: bytes, claims: Sequence[Claim], txn: Any) -> None:
        fields = [claim.fields() for claim in claims]
        put_or_delete(txn, self._claims, vip + host_id(host), pack([host, fields]) if claims else None)
        if not host:
            put_or_delete(txn, self._own, vip, b"" if claims else None)

    def _settle(self, vip: bytes, txn: Any, replaced: Sequence[Claim] = ()) -> None:
        """Recompute the stored result for a virtual IP from all claims to it. `replaced` were just overwritten."""
        self._storage.generations.changed(vip, txn)
        old_names = self.names(vip, txn)
        this_host = self.own_name(txn)
        admitted, barred = settle(self._all_claims(vip, this_host, txn))
        self.on_settled(vip, admitted, txn)
        earliest_by_name: dict[str, Claim] = {}
        for claim in admitted:
            if claim.name:
                earliest_by_name.setdefault(claim.name, claim)
        audience = private_claims.audience(admitted[0], admitted) if admitted else None
        for name in {*earliest_by_name, *(old_names or ())}:
            first = earliest_by_name.get(name)
            of_name = None if first is None else audience or private_claims.audience(first, admitted)
            self._set_address(name, vip, first, of_name, txn)
        if admitted:
            barred_ids = [
                [OWN_HOST_ID if claim.host == this_host else host_id(claim.host), claim.name, claim.uid]
                for claim in barred
            ]
            txn.put(vip, pack([barred_ids, sorted(earliest_by_name), *filter(None, [audience])]), db=self._owners)
        elif old_names is not None:
            txn.delete(vip, db=self._owners)
            self.on_released(vip, txn)
        before: set[str | None] = set() if old_names is None else {None, *old_names}
        after: set[str | None] = {None, *earliest_by_name} if admitted else set()
        for gained in after - before:
            self.on_begun(gained, vip, txn)
        for ended in {claim.name: claim for claim in replaced if claim.name in before - after}.values():
            self.on_ended(ended, txn)

    def _set_address(self, name: str, vip: bytes, claim: Claim | None, audience: list[int] | None, txn: Any) -> None:
        """Add a virtual IP to a name, or remove it if `claim` is None. A name resolves to the one claimed earliest."""
        key = _name_key(name)
        value = txn.get(key, db=self._names)
        addresses = [item for item in (unpack(value) if value is not None else []) if item[_NAME_VIP] != vip]
        if claim is not None:
            addresses.append([claim.stamp, claim.host, vip, *filter(None, [audience])])
        put_or_delete(txn, self._names, key, pack(sorted(addresses)) if addresses else None)

    def _all_claims(self, vip: bytes, this_host: str, txn: Any) -> list[Claim]:
        """Return every host's claims to a virtual IP, with this host's under its member name."""
        claims = [claim for _, value in with_prefix(txn, self._claims, vip) for claim in _decode(vip, value)]
        return [replace(claim, host=this_host) if claim.host == "" else claim for claim in claims]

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
    return [
        Claim(name, vip, uid, derived, open_, stamp, host, *rest) for name, uid, derived, open_, stamp, *rest in fields
    ]


def visible_rows(rows: list[Service], barred: Barred, client: Identity | None) -> list[Service]:
    """Return the rows of one virtual IP that `client` sees: if it is barred, its own; otherwise all but the barred."""
    barred_rows = [row for row in rows if (host_id(row.host), row.name, row.uid) in set(barred)]
    if client is not None and barred_rows and client.vip == barred_rows[0].vip:
        claimant = client.name, client.uid
        if claimant in {(name, uid) for _, name, uid in barred}:
            return [row for row in barred_rows if (row.name, row.uid) == claimant]
    return [row for row in rows if row not in barred_rows]
