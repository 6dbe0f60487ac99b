"""Detects which engine (Docker, Podman, containerd) created a container, and collects what that engine knows about it.

Engines pass only annotations to a runtime, so the rest is read from their files. The engine is recognized by the
location of those files, never by annotations, because an image can supply annotations of its own.
"""

from dataclasses import replace
from pathlib import Path

from appswitch.features.containers.engines import docker, podman, unknown_format
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.containers.container import POD, PROJECT
from appswitch.model.identity import Refusal

_KUBERNETES = "io.kubernetes."
_CRI = _KUBERNETES + "cri."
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
    is_from_kubelet = any(key.startswith(_KUBERNETES) for key in annotations)
    if bundle.parent.name == _CRI_NAMESPACE and is_from_kubelet:
        with unknown_format.refusing("cri"):
            return _pod_facts(annotations)
    if bundle.name == "userdata":  # the layout of containers-storage, which Podman and CRI-O use
        with unknown_format.refusing("podman"):
            return podman.facts(container, bundle.parents[1], annotations)
    if folder := docker.folder_of(container, config):
        with unknown_format.refusing("docker"):
            return docker.facts(folder, bundle, annotations)
    if bundle.parent.name.startswith(_DOCKER_NAMESPACE):
        raise Refusal(
            "Docker's name and labels of this container cannot be found: do not mount over /etc/hostname, and upgrade "
            "AppSwitch if Docker is newer"
        )
    # An image may have supplied these annotations, but all that it gains is a refusal.
    if annotations.get("io.container.manager") == "libpod":
        raise unknown_format.refusal("podman", f"its files are in {bundle}")
    if _CRI + "container-type" in annotations:
        raise unknown_format.refusal("cri", f"its files are in {bundle}")
    return Facts(container[:63], annotations)


def _pod_facts(annotations: Document) -> Facts | None:
    """Return the facts of a container that containerd runs for the kubelet, or None for a pause container."""
    if annotations.get(_CRI + "container-type") == "sandbox":
        return None
    name = annotations[_CRI + "container-name"]
    pod = f"{annotations[_CRI + 'sandbox-namespace']}/{annotations[_CRI + 'sandbox-name']}"
    return Facts(name, annotations, owner=POD + pod, engine="cri", pod_uid=annotations.get(_CRI + "sandbox-uid", ""))


def with_compose_project(facts: Facts) -> Facts:
    """Add the project and service to the facts if Compose created the container.

    Raises Refusal if the image could have forged the project, because its labels are unknown.
    """
    labels, inherited = facts.labels, facts.image_labels or {}
    project, service = labels.get(_COMPOSE + "project"), labels.get(_COMPOSE + "service")
    has_own_marker = any(labels.get(key) and labels[key] != inherited.get(key) for key in _COMPOSE_MARKERS)
    if not (project and service and has_own_marker):
        return facts
    # An image cannot contain its own digest, so that label is Compose's, which always sets project and service too.
    if facts.image_labels is None and labels.get(_COMPOSE + "image") not in facts.image_digests:
        raise Refusal(
            "the image's labels cannot be read, so the container's Compose project may be the image's claim: "
            "create the container again with `compose up --force-recreate`"
        )
    if labels.get(_COMPOSE + "oneoff") == "True":  # `compose run` does not add an instance to the service
        return replace(facts, project=project)
    return replace(facts, name=service, owner=PROJECT + project, project=project)
