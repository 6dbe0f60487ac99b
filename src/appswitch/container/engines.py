"""Detects which engine created a container, and collects what that engine knows about it.

Engines pass only annotations to a runtime, so the rest is read from their files. The engine is recognized by the
location of those files, never by annotations, because an image can supply annotations of its own.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from appswitch.container import compose, docker, podman
from appswitch.container.facts import Facts
from appswitch.container.spec import Document
from appswitch.model.containers.container import POD
from appswitch.model.identity import Refusal

_CRI = "io.kubernetes.cri."
#: containerd keeps a bundle in a folder that is named after its client's namespace.
_CRI_NAMESPACE, _DOCKER_NAMESPACE = "k8s.io", "moby"


def facts(container: str, bundle: Path, config: Document) -> Facts | None:
    """Return the container's facts, or None for a pod's pause container. Raises Refusal if they cannot be read."""
    engine_facts = _engine_facts(container, bundle, config)
    if engine_facts is None:
        return None
    namespaces = {each["type"] for each in (config.get("linux") or {}).get("namespaces") or ()}
    return compose.with_project(
        replace(engine_facts, host_network=engine_facts.host_network or "network" not in namespaces)
    )


def _engine_facts(container: str, bundle: Path, config: Document) -> Facts | None:
    annotations = config.get("annotations") or {}
    if bundle.parent.name == _CRI_NAMESPACE:
        if annotations.get(_CRI + "container-type") == "sandbox":
            return None
        if name := annotations.get(_CRI + "container-name"):
            pod = f"{annotations[_CRI + 'sandbox-namespace']}/{annotations[_CRI + 'sandbox-name']}"
            uid = annotations.get(_CRI + "sandbox-uid", "")
            return Facts(name, annotations, owner=POD + pod, engine="cri", pod_uid=uid)
    if bundle.name == "userdata":
        return podman.facts(container, bundle.parents[1], annotations)
    if folder := docker.folder_of(container, config):
        return docker.facts(folder, bundle, annotations)
    if bundle.parent.name.startswith(_DOCKER_NAMESPACE):
        raise Refusal("Docker's name and labels of this container cannot be found: do not mount over /etc/hostname")
    return Facts(container[:63], annotations)
