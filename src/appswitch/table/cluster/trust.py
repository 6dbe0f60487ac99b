"""Stores what every process needs in a secure cluster: the authority's public key, and each host's tunnel address."""

from collections.abc import Mapping

from appswitch.model.secure import tunnel
from appswitch.table.storage import TableStorage

#: Kinds of records: where hosts enroll while a cluster is being secured, what has failed on a host, and the failures of
#: its tunnels.
AUTHORITY, PROBLEMS, FAILURES = "authority", "trust-problems", "tunnel-faults"
#: A kind of record, in which the supervisor says that leaving for good is `REQUESTED`. The router answers that a member
#: has confirmed that the certificate is `RETURNED`, or that it stays valid because the host is `CLONED`.
DEPARTURE, REQUESTED, RETURNED, CLONED = "departure", "requested", "returned", "cloned"
RECORD_KINDS = AUTHORITY, PROBLEMS, FAILURES, DEPARTURE
_AUTHORITY = b"authority"


class TrustTable:
    """Only the router (the process that talks to other hosts) writes this, and only if trust is enforced."""

    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self._database = storage.open(b"trust")

    def authority(self) -> bytes | None:
        """Return the certificate authority's public key, or None unless trust is enforced."""
        return self._get(_AUTHORITY)

    def host_at(self, address: str) -> str | None:
        """Return the name of the member that has this tunnel address, or None."""
        name = self._get(tunnel.unmapped(address).encode() or b"-")  # LMDB rejects an empty key
        return None if name is None else name.decode()

    def put(self, authority: bytes | None, hosts: Mapping[str, str]) -> None:
        """Replace all contents. `hosts` maps tunnel addresses to names. Raises OSError if the disk is full."""
        wanted = {address.encode(): name.encode() for address, name in hosts.items()}
        wanted |= {_AUTHORITY: authority} if authority else {}
        with self._storage.transaction() as txn:
            current = dict(txn.cursor(self._database))
            for key in current.keys() - wanted.keys():
                txn.delete(key, db=self._database)
            for key, value in wanted.items() - current.items():
                txn.put(key, value, db=self._database)
            if current.items() - wanted.items() or current.get(_AUTHORITY) != authority:
                self._storage.generations.all_changed(txn)

    def _get(self, key: bytes) -> bytes | None:
        with self._storage.begin() as txn:
            value: bytes | None = txn.get(key, db=self._database)
            return value
