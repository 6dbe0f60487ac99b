"""Stores the names of the *local services*: those that a Compose project on this host has, or had, without keys.

Compose names a project after its folder, so unrelated hosts of a cluster may run projects of the same name. For the
containers of this host, a local service never leads to another host, even while it is stopped. A name has the form
SERVICE.PROJECT. The names are not replicated.
"""

from collections.abc import Collection

from appswitch.model.containers import engine_tags
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, Tags
from appswitch.table.storage import TableStorage


class LocalServiceTable:
    def __init__(self, storage: TableStorage) -> None:
        self._storage = storage
        self._database = storage.open(b"local services")

    def replace(self, names: Collection[str]) -> None:
        """Make these the local services. Raises OSError if the disk is full."""
        wanted = {name.encode() for name in names}
        with self._storage.transaction() as txn:
            present = {bytes(key) for key in txn.cursor(self._database).iternext(values=False)}
            for key in present - wanted:
                txn.delete(key, db=self._database)
            for key in wanted - present:
                txn.put(key, b"", db=self._database)
            if wanted != present:
                self._storage.generations.all_changed(txn)

    def applies(self, client: Identity, container: Container | None, name: str | None, tags: Tags) -> bool:
        """Return whether the service with this name and these tags is local for the client.

        It is for a container without keys, and for all containers of its own project.
        """
        if container is None or not container.has_local_services or not name:
            return False
        projects = engine_tags.values(tags, engine_tags.PROJECT)
        if not container.plain:
            projects &= engine_tags.values(client.tags, engine_tags.PROJECT)
        service = engine_tags.unscoped(name, tags)
        with self._storage.begin() as txn:
            keys = (engine_tags.scoped(service, project).encode() for project in projects)
            return any(txn.get(key, db=self._database) is not None for key in keys)
