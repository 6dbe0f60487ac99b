"""A container's Compose project and service, from its labels. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from appswitch.container.facts import Facts
from appswitch.model.containers.container import PROJECT
from appswitch.model.identity import Refusal

_PREFIX = "com.docker.compose."
#: Compose sets one of these on each container. An image that it has built has the project's and service's labels too.
_MARKS = (_PREFIX + "config-hash", _PREFIX + "image", _PREFIX + "slug", "io.podman.compose.config-hash")


def applied(facts: Facts) -> Facts:
    """Add project and service if Compose has made the container. Raises Refusal if its image may claim that."""
    labels = facts.labels
    project, service = labels.get(_PREFIX + "project"), labels.get(_PREFIX + "service")
    if not (project and service and _has_mark(labels, facts.image_labels or {})):
        return facts
    if facts.image_labels is None:
        raise Refusal(
            "the image's labels cannot be read, so the container's Compose project may be the image's claim: "
            "pull or build the image again, or run the container with runc"
        )
    if labels.get(_PREFIX + "oneoff") == "True":  # `compose run` does not add an instance to the service
        return replace(facts, project=project)
    return replace(facts, name=service, owner=PROJECT + project, project=project)


def _has_mark(labels: Mapping[str, str], image_labels: Mapping[str, str]) -> bool:
    return any(labels.get(key) and labels[key] != image_labels.get(key) for key in _MARKS)
