"""Remembers which TCP ports the programs of each virtual IP have bound, so that none is replaced by the machine's.

A port that was reached on the machine's localhost (`--host-port`) is remembered too, until it is bound. Entries go with
the virtual IP's last program, except the bound ports of a *copy*, an application that `appswitch app` runs and that
the digest in the tag `app.file` identifies. Those stay until `forget`, because all its parts may restart at once.

After `app down`, a copy gives up a bound port that `--host-ports` names by its number. With `--host-ports all`, it does
so only if the part that bound the port has been removed from the file.
"""

from collections.abc import Collection
from typing import Any, NamedTuple

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.address import unpack as address_text
from appswitch.model.apps import app_tags
from appswitch.model.identity import Identity
from appswitch.model.service import Service
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage, with_prefix

#: USED: a program has reached the machine's port. BOUND: one has bound it by a number of its own choice. SERVED: one
#: had a listener there, or has bound a number that the kernel had offered.
USED, BOUND, SERVED = "used", "bound", "served"
#: A virtual IP that needs more entries than the table holds gets one for `_EVERY_PORT`, so that it fails closed.
MAX_ENTRIES, _EVERY_PORT = 100_000, 0


class PortUse(NamedTuple):
    """What the program `label` did with a port. `copy` is its copy's digest, or ""."""

    kind: str
    label: str
    copy: str
    uid: int


class OwnPorts:
    """The database, which maps a virtual IP and a port to a `PortUse`. `txn` is an LMDB transaction."""

    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self._database = storage.open(b"own ports")

    def get(self, program: Identity, port: int) -> PortUse | None:
        """Return the use of a port at the program's virtual IP, unless another copy has left it there."""
        with self._storage.begin() as txn:
            copy = _copy_of(program)
            return self._get(program.vip, port, copy, txn) or self._get(program.vip, _EVERY_PORT, copy, txn)

    def last_part(self, vip: bytes, port: int) -> str | None:
        """Return the label of the application's part that had a port last, or None if none has had it."""
        with self._storage.begin() as txn:
            use = self._get(vip, port, "", txn)
        return use.label if use and use.kind != USED and _is_part(use.label) else None

    def add(self, program: Identity, port: int, kind: str) -> PortUse | None:
        """Record the use of a port, unless it is bound already. Return its earlier use. Raises OSError."""
        with self._storage.transaction() as txn:
            return self._add(program.vip, port, PortUse(kind, program.label, _copy_of(program), program.uid), txn)

    def add_served(self, row: Service, txn: Any) -> None:
        """Record the port of a listener that leaves the table. Another host has its own digest for the copy."""
        use = PortUse(SERVED, row.label or address_text(row.vip), "" if row.remote else _copy_of(row), row.uid)
        self._add(row.vip, row.port, use, txn)

    def release(self, vip: bytes, txn: Any) -> None:
        """Delete the entries of a virtual IP whose last program has exited, except for a copy's fixed ports."""
        has_room = txn.stat(self._database)["entries"] < MAX_ENTRIES // 2
        for key, value in list(with_prefix(txn, self._database, vip)):
            use, port = PortUse(*unpack(value)), _port_of(key)
            is_fixed = use.kind == BOUND or (use.kind == SERVED and port < FIRST_EPHEMERAL_PORT)
            if not (has_room and use.copy and is_fixed and port != _EVERY_PORT):
                txn.delete(key, db=self._database)

    def forget(self, copy: str, uid: int, parts: Collection[str], ports: Collection[int]) -> None:
        """Delete a copy's entries for these `ports`, and those of programs not in `parts`. Raises OSError."""
        with self._storage.begin() as txn:
            uses = ((key, PortUse(*unpack(value))) for key, value in txn.cursor(self._database))
            keys = [
                key
                for key, use in uses
                if (use.copy, use.uid) == (copy, uid) and (use.label not in parts or _port_of(key) in ports)
            ]
        if keys:
            with self._storage.transaction() as txn:
                for key in keys:
                    txn.delete(key, db=self._database)

    def _get(self, vip: bytes, port: int, copy: str, txn: Any) -> PortUse | None:
        if (value := txn.get(_key(vip, port), db=self._database)) is None:
            return None
        use = PortUse(*unpack(value))
        return None if copy and use.copy and use.copy != copy else use

    def _add(self, vip: bytes, port: int, use: PortUse, txn: Any) -> PortUse | None:
        earlier = self._get(vip, port, use.copy, txn)
        if earlier is None and txn.stat(self._database)["entries"] >= MAX_ENTRIES:
            if use.kind != USED:
                txn.put(_key(vip, _EVERY_PORT), pack(list(use)), db=self._database)
        elif earlier is None or earlier.kind == USED:
            txn.put(_key(vip, port), pack(list(use)), db=self._database)
        elif use.kind != USED and use.label != earlier.label and _is_part(use.label):  # the port has moved
            txn.put(_key(vip, port), pack(list(earlier._replace(label=use.label))), db=self._database)
        return earlier


def _is_part(label: str) -> bool:
    return app_tags.split(label)[1] not in (None, app_tags.COMMAND_PART)


def _copy_of(program: Identity | Service) -> str:
    return min(app_tags.file_digests(program.tags), default="")


def _key(vip: bytes, port: int) -> bytes:
    return vip + port.to_bytes(2, "big")


def _port_of(key: bytes) -> int:
    return int.from_bytes(key[-2:], "big")
