"""Selects a copy's events from one stream of the engine."""

import re

from appswitch.features.docker import replies
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.names import BUILT_IN_NETWORKS, CONTAINERS, VOLUMES, Names
from appswitch.features.docker.settings import Document

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
#: The number of objects whose owner a stream remembers.
_MAX_REMEMBERED = 10_000


class EventSelection:
    """Knows whose the objects are that an event names only by ID.

    Only a container's event has labels, and the names of an anonymous volume and of the default bridge have no prefix.
    """

    def __init__(self, engine: DockerEngine, names: Names) -> None:
        self._engine = engine
        self._names = names
        self._owners: dict[str, str] = {}

    def show(self, event: Document) -> Document | None:
        """Rewrite and return an event, or return None if it is not the copy's. Raises DockerError."""
        actor = event.get("Actor") or {}
        key, attributes = actor.get("ID", ""), actor.get("Attributes") or {}
        match event.get("Type"):
            case "container":
                self._remember(key, self._names.owner_by(attributes))
            case "network" if attributes.get("name") in BUILT_IN_NETWORKS and "container" in attributes:
                return event if self._may_use(CONTAINERS, attributes["container"]) else None
            case "volume" if _ANONYMOUS.fullmatch(key):
                return event if self._may_use(VOLUMES, key) else None
        return replies.show_event(event, self._names)

    def _may_use(self, kind: str, key: str) -> bool:
        """Return whether an object is the copy's. One that was gone before its first event counts as the machine's."""
        if key not in self._owners:
            self._remember(key, self._names.owner_of(self._engine.inspect(kind, key) or {}))
        return self._names.may_use(self._owners[key])

    def _remember(self, key: str, owner: str) -> None:
        if len(self._owners) >= _MAX_REMEMBERED:
            self._owners.clear()
        self._owners[key] = owner
