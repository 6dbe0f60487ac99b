"""What every process must know of a secure cluster: its authority, and which host has which tunnel address."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from appswitch.model import tunnel
from appswitch.table.codec import open_new_database
from appswitch.table.generations import Generations
from appswitch.table.writing import Writer

#: Kinds of records: where hosts enroll while a cluster is converted; what has failed on a host; whom it cannot
#: reach through the tunnel.
RECORD_KINDS = AUTHORITY, PROBLEMS, UNREACHED = "authority", "trust-problems", "tunnel-unreached"
_AUTHORITY = b"authority"


class TrustTable:
    """On the environment of a `Table`. It is empty unless trust is enforced. Only the router writes it."""

    def __init__(self, env: Any, writer: Writer, generations: Generations, *, make: bool) -> None:
        self._env, self._writer, self._generations = env, writer, generations
        self._database = open_new_database(env, b"trust", make=make)

    def authority(self) -> bytes | None:
        """Its public key; None unless trust is enforced."""
        return self._get(_AUTHORITY)

    def host_at(self, address: str) -> str | None:
        """The member that has this tunnel address."""
        name = self._get(tunnel.unmapped(address).encode() or b"-")
        return None if name is None else name.decode()

    def put(self, authority: bytes | None, hosts: Mapping[str, str]) -> None:
        """Replace everything. `hosts`: names by tunnel address. Raises OSError without room."""
        wanted = {address.encode(): name.encode() for address, name in hosts.items()}
        wanted |= {_AUTHORITY: authority} if authority else {}
        with self._writer.transaction() as txn:
            current = dict(txn.cursor(self._database))
            for key in current.keys() - wanted.keys():
                txn.delete(key, db=self._database)
            for key, value in wanted.items() - current.items():
                txn.put(key, value, db=self._database)
            if current.items() - wanted.items() or current.get(_AUTHORITY) != authority:
                self._generations.all_changed(txn)

    def _get(self, key: bytes) -> bytes | None:
        if self._database is None:
            return None
        with self._env.begin() as txn:
            value: bytes | None = txn.get(key, db=self._database)
            return value
