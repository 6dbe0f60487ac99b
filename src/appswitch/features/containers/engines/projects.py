"""Finds the services that a Compose project has on this host, including those that are stopped or run under runc.

Compose creates all containers before it starts the first, so a client cannot start before its server is known.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.features.containers.engines import docker, podman
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import options
from appswitch.model.containers import engine_tags
from appswitch.model.identity import check_name

_COMPOSE = "com.docker.compose."
#: An image that Compose has built has the labels of its project and service, but none of these.
_MARKERS = (_COMPOSE + "config-hash", "io.podman.compose.config-hash")


class ProjectMember(NamedTuple):
    """A container as its engine has stored it. `aliases` are its further names on its networks."""

    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    aliases: Sequence[str] = ()


class ProjectServices(NamedTuple):
    """A project's names, as SERVICE.PROJECT: those of containers without keys, and those that only others have."""

    local: list[str]
    shared: list[str]


def services(facts: Facts) -> ProjectServices:
    """Return the services of a starting container's project."""
    stored = {"docker": _on_docker, "podman": _on_podman}.get(facts.engine)
    return classify(facts.project, [ProjectMember(facts.labels, facts.annotations), *(stored(facts) if stored else ())])


def classify(project: str, members: Iterable[ProjectMember]) -> ProjectServices:
    """Sort the names of those containers that are services of this project."""
    local: set[str] = set()
    shared: set[str] = set()
    for member in members:
        labels = member.labels
        service = labels.get(_COMPOSE + "service")
        is_member = labels.get(_COMPOSE + "project") == project and any(labels.get(key) for key in _MARKERS)
        if not (service and is_member) or labels.get(_COMPOSE + "oneoff") == "True":
            continue
        # The names that Compose generates for containers exist on no other host as a service.
        chosen = [alias for alias in member.aliases if alias and not alias.startswith((f"{project}-", f"{project}_"))]
        names = {engine_tags.scoped(options.as_name(name), project) for name in (service, *chosen)}
        has_keys = options.has_keys(labels) or options.has_keys(member.annotations)
        (shared if has_keys else local).update(map(check_name, names))
    return ProjectServices(sorted(local), sorted(shared - local))


def _on_docker(facts: Facts) -> Iterator[ProjectMember]:
    for folder in Path(facts.folder).parent.iterdir():
        with suppress(*docker.READ_ERRORS):  # the container is being created or removed
            if facts.project.encode() in (data := (folder / "config.v2.json").read_bytes()):
                container, host_config = json.loads(data), json.loads((folder / "hostconfig.json").read_bytes())
                networks = (container["NetworkSettings"].get("Networks") or {}).values()
                aliases = [container["Name"].lstrip("/"), *(each for n in networks for each in n.get("Aliases") or ())]
                aliases = [alias for alias in aliases if alias != folder.name[:12]]
                labels = container["Config"].get("Labels") or {}
                yield ProjectMember(labels, host_config.get("Annotations") or {}, aliases)


def _on_podman(facts: Facts) -> Iterator[ProjectMember]:
    for config in podman.all_configs(Path(facts.folder).parents[1]):
        annotations = (config.get("spec") or {}).get("annotations") or {}
        yield ProjectMember(config.get("labels") or {}, annotations, [config.get("name") or ""])
