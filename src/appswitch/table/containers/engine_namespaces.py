"""Stores the engine namespaces of all hosts: the network namespaces that engines made for containers or pods.

Each is a replicated record (`records.py`), and is indexed here by address, virtual IP, alias and engine name.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from appswitch.model import address as addresses
from appswitch.model.containers import engine_namespace, engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity
from appswitch.model.service import Service
from appswitch.table.cluster.records import Records
from appswitch.table.codec import host_id, pack, unpack
from appswitch.table.storage import TableStorage, with_prefix

#: The kind of the records. Their key is the engine namespace's ID.
KIND = "sandbox"
#: The first byte of a key in the index, which says what follows it.
_ADDRESS, _VIP, _ALIAS, _ENGINE_NAME = b"a", b"v", b"n", b"e"
_MAX_ALIAS = 200


class EngineNamespaceTable:
    """The index of engine namespaces. `program` returns a local program's record. A `row` is a listener."""

    def __init__(
        self, storage: TableStorage, records: Records, program: Callable[[int], Mapping[str, Any] | None]
    ) -> None:
        self._storage, self._records, self._program = storage, records, program
        self.database = storage.open(b"sandboxes")
        records.on_change[KIND].append(self._on_record_changed)

    def put(self, id_: int, namespace: EngineNamespace | None) -> None:
        """Write a local engine namespace; None deletes it. Raises OSError if the disk is full."""
        self._records.put(KIND, str(id_), namespace and namespace.value())

    def get(self, id_: int, host: str = "") -> EngineNamespace | None:
        return EngineNamespace.from_record(host, self._records.get(KIND, str(id_), host)) if id_ else None

    def own_ids(self) -> list[int]:
        return [int(record.key) for record in self._records.of_kind(KIND) if not record.host]

    def of(self, container: Container | None) -> EngineNamespace | None:
        return None if container is None else self.get(container.engine_namespace)

    def at(self, address: bytes, viewer: EngineNamespace | None) -> EngineNamespace | None:
        """Return the namespace that an engine's address means to a client in `viewer` (None outside containers)."""
        return engine_namespace.namespace_at(self._with_prefix(_ADDRESS + address), address, viewer)

    def addresses(self, txn: Any) -> set[bytes]:
        return {key[1:17] for key, _ in with_prefix(txn, self.database, _ADDRESS)}  # 16 bytes follow the prefix

    def under(self, vip: bytes) -> list[EngineNamespace]:
        """Return the engine namespaces with this virtual IP."""
        return self._with_prefix(_VIP + vip)

    def with_alias(self, alias: str) -> list[EngineNamespace]:
        """Return the engine namespaces with a container whose unscoped name is `alias`."""
        return self._with_prefix(_name_key(_ALIAS, alias))

    def with_engine_name(self, name: str) -> list[EngineNamespace]:
        """Return the engine namespaces that their engine's DNS server knows by this name on any network."""
        return self._with_prefix(_name_key(_ENGINE_NAME, name))

    def owns(self, namespace: EngineNamespace, row: Service) -> bool:
        """Return whether `row` belongs to a program in the namespace. Execs on other hosts are not known."""
        if row.host != namespace.host:
            return False
        if row.program in namespace.programs:
            return True
        return not row.remote and (self._program(row.program) or {}).get("sandbox") == namespace.id

    def visible(
        self, client: Identity, container: Container | None, rows: Iterable[Service], destination: bytes
    ) -> list[Service]:
        """Return the rows at the client's own virtual IP that it reaches by connecting to `destination`.

        A `private` engine namespace has a loopback of its own. In an `exclusive` one, the virtual IP too means only
        itself.
        """
        by_vip = not addresses.is_loopback(destination) and destination != addresses.OWN_LINK
        if container is not None and container.private:
            client_box = self.of(container)
            sees_other_boxes = by_vip and not container.exclusive
            return [
                row
                for row in rows
                if (client_box is not None and self.owns(client_box, row))
                or (sees_other_boxes and engine_tags.isolation_reason(client.tags, row.tags) is None)
            ]
        private = [] if by_vip else [namespace for namespace in self.under(client.vip) if namespace.private]
        rows = [row for row in rows if not any(self.owns(namespace, row) for namespace in private)]
        own = self.of(container)
        return [
            row for row in rows if (own and self.owns(own, row)) or not engine_tags.has_rules(client.tags, row.tags)
        ]

    def _with_prefix(self, prefix: bytes) -> list[EngineNamespace]:
        with self._storage.begin() as txn:
            namespaces = [
                EngineNamespace.from_record(*unpack(value)) for _, value in with_prefix(txn, self.database, prefix)
            ]
        return [namespace for namespace in namespaces if namespace is not None]

    def _on_record_changed(self, host: str, key: str, before: object, after: object, txn: Any) -> None:
        old, new = EngineNamespace.from_record(host, before), EngineNamespace.from_record(host, after)
        suffix = host_id(host) + key.encode()
        for namespace in filter(None, (old, new)):
            packed_addresses = [addresses.pack(attachment.address) for attachment in namespace.attachments]
            for address in (namespace.vip, *packed_addresses):
                self._storage.generations.changed(address, txn)
            prefixes = [
                _VIP + namespace.vip,
                *(_ADDRESS + address for address in packed_addresses),
                *(_name_key(_ALIAS, alias) for alias in namespace.aliases),
                *(_name_key(_ENGINE_NAME, name) for _, name in namespace.engine_names),
            ]
            for prefix in prefixes:
                if namespace is new:
                    txn.put(prefix + suffix, pack([host, after]), db=self.database)
                else:
                    txn.delete(prefix + suffix, db=self.database)
        if not host and old and new and (old.attachments, old.detour) != (new.attachments, new.detour):
            self._storage.generations.all_changed(txn)  # invalidates the decisions for its programs as clients


def _name_key(kind: bytes, name: str) -> bytes:
    return kind + name.encode(errors="replace")[:_MAX_ALIAS] + b"\0"
