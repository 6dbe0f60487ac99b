"""Stops, lists and removes a copy's objects, directly at the engine. The functions raise DockerError."""

import math
import os
import re
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from appswitch.features.docker import contexts, usage
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.images import catalog
from appswitch.features.docker.names import (
    CONTAINERS,
    KINDS,
    OWNER_LABEL,
    PROJECT_LABEL,
    VOLUMES,
    Names,
    labels_of,
    name_of,
)
from appswitch.features.docker.settings import DockerSettings, Document

_MAX_PARALLEL_STOPS = 32
_RUNNING_STATES = ("running", "paused", "restarting")


def stop_containers(settings: DockerSettings, timeout: float | None) -> list[str]:
    """Stop the containers that a copy has started, and return their names. Without `timeout`, each has its own."""
    names, known = Names.of(settings), usage.read(settings)
    rows = DockerEngine(settings.engine, contexts.TIMEOUT).list(CONTAINERS)
    own = [
        row for row in rows if (names.owner_of(row) == names.owner if names.is_separate else row["Id"] in known.started)
    ]
    running = [row for row in own if row["State"] in _RUNNING_STATES]

    def stop(row: Document) -> None:
        query = () if timeout is None else (("t", str(math.ceil(timeout))),)
        reply = DockerEngine(settings.engine).request(ApiCall("POST", "", (CONTAINERS, row["Id"], "stop"), query))
        if reply.status not in (304, 404):  # it has stopped meanwhile
            reply.json()

    with ThreadPoolExecutor(_MAX_PARALLEL_STOPS) as pool:
        list(pool.map(stop, running))
    if known.started:
        with suppress(OSError):
            usage.write(settings, known._replace(started=set()))
    return sorted(names.shown(name_of(row)) for row in running)


def objects_of(engine_path: str, owner: str) -> dict[str, list[Document]]:
    """Return the objects that a copy has created, by kind, in the order in which they can be removed."""
    engine = DockerEngine(engine_path, contexts.TIMEOUT)
    found = {kind: engine.list(kind, f"{OWNER_LABEL}={owner}") for kind in KINDS}
    found[catalog.IMAGES] = catalog.private_tags(engine, owner)
    return {kind: rows for kind, rows in found.items() if rows}


def remove(engine_path: str, objects: dict[str, list[Document]]) -> None:
    """Remove what `objects_of` has returned. The engine refuses a volume or network that another container uses."""
    for kind, rows in objects.items():
        for row in rows:
            query = (("force", "1"),) if kind == CONTAINERS else ()
            reply = DockerEngine(engine_path).request(
                ApiCall("DELETE", "", (kind, row.get("Id") or row["Name"]), query)
            )
            if reply.status != 404:
                reply.json()


def first_warnings(settings: DockerSettings, folders: Collection[str]) -> list[str]:
    """Say if a copy starts without its folder's earlier data, or with another folder's.

    Compose names a project after its folder by default, so the names of `folders` tell which projects are meant.
    """
    engine, names = DockerEngine(settings.engine, contexts.TIMEOUT), Names.of(settings)
    projects = {re.sub(r"[^a-z0-9_-]", "", os.path.basename(folder).lower()).lstrip("_-") for folder in folders}
    containers = engine.list(CONTAINERS)
    if not names.is_separate:
        namesakes = (row for row in containers if labels_of(row).get(PROJECT_LABEL) in projects)
        return list(dict.fromkeys(filter(None, (usage.sharing_warning(row, settings.root) for row in namesakes))))
    volumes = engine.list(VOLUMES)
    if any(names.owner_of(row) == names.owner for row in (*containers, *volumes)):
        return []
    earlier = [row for row in containers if not names.owner_of(row) and usage.is_from_checkout(row, settings.root)]
    earlier += [row for row in volumes if not names.owner_of(row) and labels_of(row).get(PROJECT_LABEL) in projects]
    if not earlier:
        return []
    return [
        f"this copy starts with new containers and empty volumes. The folder's earlier ones "
        f"({', '.join(sorted(map(name_of, earlier))[:10])}) keep their data, and a plain terminal still reaches them"
    ]
