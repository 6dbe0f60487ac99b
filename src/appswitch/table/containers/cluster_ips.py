"""Stores the Kubernetes ClusterIPs that this host's node agent has reported. They are not sent to other hosts."""

from __future__ import annotations

from collections.abc import Mapping

from appswitch.model.containers.engine_namespace import PodFacts
from appswitch.model.routing.cluster_ip import Address, ClusterIp
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete

#: Exists while the agent keeps renewing its lease, and holds its report on pods. Other keys are an address and port.
_LEASE_KEY = b"active"
_BATCH_SIZE = 64


class ClusterIps:
    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self.database = storage.open_optional(b"cluster-ips")

    def get(self, address: bytes, port: int) -> ClusterIp | None:
        """Return the Service at an address and port, or None if there is none or the lease has expired."""
        if self.database is None:
            return None
        with self._storage.begin(db=self.database) as txn:
            value = txn.get(_key((address, port)))
            if value is None or not txn.cursor().set_key(_LEASE_KEY):
                return None
        name, endpoints = unpack(value)
        return ClusterIp(name, tuple(map(tuple, endpoints)))

    def has(self, address: bytes, port: int) -> bool:
        """Return whether the last report had this address and port, even if its lease has expired."""
        with self._storage.begin(db=self.database) as txn:
            return txn.get(_key((address, port))) is not None

    def addresses(self) -> set[Address]:
        with self._storage.begin(db=self.database) as txn:
            keys = txn.cursor().iternext(keys=True, values=False)
            return {(key[:16], int.from_bytes(key[16:], "big")) for key in keys if key != _LEASE_KEY}

    def update(self, changes: Mapping[Address, ClusterIp | None]) -> None:
        """Write entries; None deletes one. Raises OSError if the disk is full."""
        for batch in self._storage.batches(list(changes.items()), _BATCH_SIZE):
            with self._storage.transaction() as txn:
                for address, service in batch:
                    value = None if service is None else pack([service.name, service.endpoints])
                    put_or_delete(txn, self.database, _key(address), value)
                    self._storage.generations.changed(address[0], txn)

    def leased_pods(self) -> dict[str, PodFacts] | None:
        """Return the reported pods, for a restarted supervisor, or None if there is no lease."""
        with self._storage.begin(db=self.database) as txn:
            value = txn.get(_LEASE_KEY)
        if value is None:
            return None
        return {key: PodFacts(tuple(map(tuple, tags)), *rest) for key, (tags, *rest) in unpack(value).items()}

    def set_lease(self, pods: Mapping[str, PodFacts] | None) -> None:
        """Start or renew the lease, which enables the ClusterIPs; None ends it. Raises OSError if the disk is full."""
        with self._storage.transaction() as txn:
            if pods is None:
                changed = txn.delete(_LEASE_KEY, db=self.database)
            else:
                value = pack({key: list(facts) for key, facts in pods.items()})
                changed = txn.replace(_LEASE_KEY, value, db=self.database) is None
            if changed:
                self._storage.generations.all_changed(txn)


def _key(address: Address) -> bytes:
    return address[0] + address[1].to_bytes(2, "big")
