"""Derives a container's Compose project and service from its labels. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from appswitch.container.facts import Facts
from appswitch.model.containers.container import PROJECT
from appswitch.model.identity import Refusal

_PREFIX = "com.docker.compose."
#: Compose sets one of these labels on each container. The project and service labels prove nothing, because images that
#: Compose has built carry them too.
_MARKER_LABELS = (_PREFIX + "config-hash", _PREFIX + "image", _PREFIX + "slug", "io.podman.compose.config-hash")


def with_project(facts: Facts) -> Facts:
    """Add the project and service to the facts if Compose created the container.

    Raises Refusal if the image's labels are unknown, because the image could then have forged the project.
    """
    labels = facts.labels
    project, service = labels.get(_PREFIX + "project"), labels.get(_PREFIX + "service")
    if not (project and service and _has_marker(labels, facts.image_labels or {})):
        return facts
    if facts.image_labels is None:
        raise Refusal(
            "the image's labels cannot be read, so the container's Compose project may be the image's claim: "
            "pull or build the image again, or run the container with runc"
        )
    if labels.get(_PREFIX + "oneoff") == "True":  # `compose run` does not add an instance to the service
        return replace(facts, project=project)
    return replace(facts, name=service, owner=PROJECT + project, project=project)


def _has_marker(labels: Mapping[str, str], image_labels: Mapping[str, str]) -> bool:
    """Return whether a Compose marker label is set on the container itself, and not inherited from its image."""
    return any(labels.get(key) and labels[key] != image_labels.get(key) for key in _MARKER_LABELS)
