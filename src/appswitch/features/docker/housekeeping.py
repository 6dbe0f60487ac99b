"""Stops, lists and removes a copy's objects, directly at the engine. The functions raise DockerError."""

import math
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import NamedTuple

from appswitch.features.docker import contexts, usage
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.images import catalog
from appswitch.features.docker.names import (
    CONTAINERS,
    KINDS,
    OWNER_LABEL,
    Names,
    is_main,
    labels_of,
    name_of,
)
from appswitch.features.docker.settings import DockerSettings, Document

_MAX_PARALLEL_STOPS = 32
_RUNNING_STATES = ("running", "paused", "restarting")


class ContainerSurvey(NamedTuple):
    has_containers: bool
    other_ports: set[int]  # the ports of the machine that containers with plain names have published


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
            reply.raise_if_failed()

    with ThreadPoolExecutor(_MAX_PARALLEL_STOPS) as pool:
        list(pool.map(stop, running))
    if known.started:
        with suppress(OSError):
            usage.write(settings, known._replace(started=set()))
    return sorted(names.shown(name_of(row)) for row in running)


def objects_of(engine_path: str, names: Names) -> dict[str, list[Document]]:
    """Return the objects that a copy has created or kept, by kind, in the order in which they can be removed."""
    engine = DockerEngine(engine_path, contexts.TIMEOUT)
    found = {kind: [row for row in engine.list(kind) if names.owner_of(row) == names.owner] for kind in KINDS}
    found[catalog.IMAGES] = catalog.private_tags(engine, names.owner)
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
                reply.raise_if_failed()


def survey(settings: DockerSettings) -> ContainerSurvey:
    """Look at all containers for a copy whose proxy does not run."""
    rows, known = DockerEngine(settings.engine, contexts.BRIEF_TIMEOUT).list(CONTAINERS), usage.read(settings)
    is_own = (known.is_own(row, settings) or usage.is_from_checkout(row, settings.root) for row in rows)
    plain = (row for row in rows if is_main(owner := labels_of(row).get(OWNER_LABEL, "")) or not owner)
    ports = {port.get("PublicPort") or 0 for row in plain for port in row.get("Ports") or ()}
    return ContainerSurvey(any(is_own), ports - {0})
