"""Detects which engine (Docker, Podman, containerd) created a container, and collects what that engine knows about it.

Engines pass only annotations to a runtime, so the rest is read from their files. The engine is recognized by the
location of those files, never by annotations, because an image can supply annotations of its own.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from appswitch.features.containers.engines import docker, podman
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.containers.container import POD, PROJECT
from appswitch.model.identity import Refusal

_CRI = "io.kubernetes.cri."
#: containerd keeps a bundle in a folder that is named after its client's namespace.
_CRI_NAMESPACE, _DOCKER_NAMESPACE = "k8s.io", "moby"
_COMPOSE = "com.docker.compose."
#: Compose sets one of these labels on each container. The project and service labels prove nothing, because images that
#: Compose has built carry them too.
_COMPOSE_MARKERS = (_COMPOSE + "config-hash", _COMPOSE + "image", _COMPOSE + "slug", "io.podman.compose.config-hash")


def facts(container: str, bundle: Path, config: Document) -> Facts | None:
    """Return the container's facts, or None for a pod's pause container. Raises Refusal if they cannot be read."""
    if (engine_facts := _engine_facts(container, bundle, config)) is None:
        return None
    namespaces = {each["type"] for each in (config.get("linux") or {}).get("namespaces") or ()}
    host_network = engine_facts.host_network or "network" not in namespaces
    return with_compose_project(replace(engine_facts, host_network=host_network))


def _engine_facts(container: str, bundle: Path, config: Document) -> Facts | None:
    annotations = config.get("annotations") or {}
    if bundle.parent.name == _CRI_NAMESPACE:
        if annotations.get(_CRI + "container-type") == "sandbox":
            return None
        if name := annotations.get(_CRI + "container-name"):
            pod = f"{annotations[_CRI + 'sandbox-namespace']}/{annotations[_CRI + 'sandbox-name']}"
            uid = annotations.get(_CRI + "sandbox-uid", "")
            return Facts(name, annotations, owner=POD + pod, engine="cri", pod_uid=uid)
    if bundle.name == "userdata":  # the layout of containers-storage, which Podman and CRI-O use
        return podman.facts(container, bundle.parents[1], annotations)
    if folder := docker.folder_of(container, config):
        return docker.facts(folder, bundle, annotations)
    if bundle.parent.name.startswith(_DOCKER_NAMESPACE):
        raise Refusal("Docker's name and labels of this container cannot be found: do not mount over /etc/hostname")
    return Facts(container[:63], annotations)


def with_compose_project(facts: Facts) -> Facts:
    """Add the project and service to the facts if Compose created the container.

    Raises Refusal if the image's labels are unknown, because the image could then have forged the project.
    """
    labels, inherited = facts.labels, facts.image_labels or {}
    project, service = labels.get(_COMPOSE + "project"), labels.get(_COMPOSE + "service")
    has_own_marker = any(labels.get(key) and labels[key] != inherited.get(key) for key in _COMPOSE_MARKERS)
    if not (project and service and has_own_marker):
        return facts
    if facts.image_labels is None:
        raise Refusal(
            "the image's labels cannot be read, so the container's Compose project may be the image's claim: "
            "pull or build the image again, or run the container with runc"
        )
    if labels.get(_COMPOSE + "oneoff") == "True":  # `compose run` does not add an instance to the service
        return replace(facts, project=project)
    return replace(facts, name=service, owner=PROJECT + project, project=project)
