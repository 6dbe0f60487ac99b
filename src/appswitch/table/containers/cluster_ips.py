"""Stores the Kubernetes ClusterIPs that this host's node agent has reported. They are not sent to other hosts."""

from collections.abc import Mapping

from appswitch.model.containers.engine_namespace import PodFacts
from appswitch.model.routing.cluster_ip import Address, ClusterIp
from appswitch.table.codec import pack, unpack
from appswitch.table.storage import TableStorage, put_or_delete, with_prefix

#: Exists while the agent keeps renewing its lease, and holds its report on pods. Other keys are an address and port.
_LEASE_KEY = b"active"
_BATCH_SIZE = 64
#: More than any Service has, and less than a key may have, in bytes.
_MAX_NAME_SIZE = 255


class ClusterIps:
    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self.database = storage.open(b"cluster-ips")
        #: Its keys are a Service's name, a zero byte, and a key of `database`.
        self.by_name = storage.open(b"cluster-ip-names")

    def get(self, address: bytes, port: int) -> ClusterIp | None:
        """Return the Service at an address and port, or None if there is none or the lease has expired."""
        with self._storage.begin(db=self.database) as txn:
            value = txn.get(_key((address, port)))
            if value is None or not txn.cursor().set_key(_LEASE_KEY):
                return None
        return _service(value)

    def last_reported(self, address: bytes, port: int) -> ClusterIp | None:
        """Return the Service that the last report had at an address and port, even if its lease has expired."""
        with self._storage.begin(db=self.database) as txn:
            value = txn.get(_key((address, port)))
        return None if value is None else _service(value)

    def named(self, name: str) -> list[tuple[bytes, ClusterIp]]:
        """Return the ports of a Service in the last report, each with its address, even if the lease has expired."""
        prefix = _name_prefix(name)
        with self._storage.begin() as txn:
            keys = [key.removeprefix(prefix) for key, _ in with_prefix(txn, self.by_name, prefix)]
            return [(key[:16], _service(txn.get(key, db=self.database))) for key in keys]

    def has(self, address: bytes, port: int) -> bool:
        """Return whether the last report had this address and port, even if its lease has expired."""
        return self.last_reported(address, port) is not None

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
                    key = _key(address)
                    if (old := txn.get(key, db=self.database)) is not None:
                        txn.delete(_name_prefix(_service(old).name) + key, db=self.by_name)
                    if service is not None:
                        txn.put(_name_prefix(service.name) + key, b"", db=self.by_name)
                    put_or_delete(txn, self.database, key, value)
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


def _service(value: bytes) -> ClusterIp:
    name, endpoints = unpack(value)
    return ClusterIp(name, tuple(map(tuple, endpoints)))


def _name_prefix(name: str) -> bytes:
    return name.encode()[:_MAX_NAME_SIZE] + b"\0"


def _key(address: Address) -> bytes:
    return address[0] + address[1].to_bytes(2, "big")
