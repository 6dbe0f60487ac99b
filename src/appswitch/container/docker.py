"""Reads what Docker knows about a container from Docker's files. An API inspect would block until it has started."""

from __future__ import annotations

import json
from pathlib import Path

from appswitch.container import docker_networks, images, spec
from appswitch.container.facts import Facts
from appswitch.container.spec import Document
from appswitch.model.identity import Refusal

_CONFIG, _HOST_CONFIG = "config.v2.json", "hostconfig.json"
_PREDEFINED = {"bridge", "host", "none"}


def folder_of(container: str, config: Document) -> Path | None:
    """Find the container's folder in Docker's data root, from the paths of its root file system and its /etc files."""
    sources = [spec.mount_at(config, f"/etc/{name}").get("source", "") for name in ("hostname", "hosts", "resolv.conf")]
    paths = map(Path, ((config.get("root") or {}).get("path", ""), *sources))
    folders = (parent / "containers" / container for path in paths if path.is_absolute() for parent in path.parents)
    return next((folder for folder in folders if (folder / _CONFIG).exists()), None)


def facts(folder: Path, bundle: Path, annotations: Document) -> Facts:
    """Return the facts of the container in this folder. Raises Refusal if it publishes a port that cannot be opened."""
    container, host_config = _read_configs(folder)
    labels = container["Config"].get("Labels") or {}
    # Networks and published ports belong to the container whose network it joins, if any.
    owner, owner_host_config = _network_owner(folder)
    exposed = owner["Config"].get("ExposedPorts") if owner_host_config.get("PublishAllPorts") else None
    networks = set(owner["NetworkSettings"].get("Networks") or ())
    return Facts(
        container["Name"].lstrip("/"),
        annotations,
        labels,
        _image_labels(folder.parents[1], bundle, container, labels),
        published=[*(owner_host_config.get("PortBindings") or ()), *(exposed or ())],
        expose=_exposures(host_config.get("PortBindings") or {}) if host_config["NetworkMode"] == "none" else (),
        internal=_is_internal(folder, networks),
        folder=str(folder),
        stop_signal=container["Config"].get("StopSignal") or "",
        host_network=owner_host_config["NetworkMode"] == "host",
        engine="docker",
        engine_dns=bool(networks - _PREDEFINED),
    )


def _read_configs(folder: Path) -> tuple[Document, Document]:
    """Return the container's configuration and its host configuration."""
    return json.loads((folder / _CONFIG).read_bytes()), json.loads((folder / _HOST_CONFIG).read_bytes())


def _network_owner(folder: Path) -> tuple[Document, Document]:
    """Like `_read_configs`, but for the container that owns the network namespace (--network container:NAME)."""
    container, host_config = _read_configs(folder)
    kind, _, other = host_config["NetworkMode"].partition(":")
    # Docker has replaced the name by the ID, unless the other container was created later.
    if kind == "container" and (folder.parent / other / _CONFIG).exists():
        return _network_owner(folder.parent / other)
    return container, host_config


def _image_labels(data_root: Path, bundle: Path, container: Document, labels: Document) -> Document | None:
    """Return the container's labels that its image has too, or None if the image cannot be read."""
    classic_store_config = (
        data_root / "image" / container["Driver"] / "imagedb/content" / container["Image"].replace(":", "/")
    )
    if classic_store_config.exists():
        return images.labels([classic_store_config], labels)
    # The containerd image store. A bundle links to ROOT/PLUGIN/NAMESPACE/ID in containerd's root.
    root = (bundle / "work").resolve().parent.parent.parent
    return images.labels(images.configs_in(root / "io.containerd.content.v1.content/blobs", container["Image"]), labels)


def _exposures(bindings: Document) -> list[str]:
    """Convert Docker's port bindings (-p) to values of --expose. Raises Refusal if one cannot be converted."""
    exposures = []
    for port, host_bindings in bindings.items():
        number, _, protocol = port.partition("/")
        for binding in host_bindings:
            if protocol != "tcp" or not binding["HostPort"].isdecimal():
                raise Refusal("with --network none, -p takes only HOSTPORT:PORT of TCP: leave --network none out")
            address = f"[{binding['HostIp']}]" if ":" in binding["HostIp"] else binding["HostIp"]
            exposures.append(":".join(filter(None, (address, binding["HostPort"], number))))
    return exposures


def _is_internal(folder: Path, networks: set[str]) -> bool:
    """Return whether all these networks, given by name or ID, were created with --internal."""
    if not networks or networks & _PREDEFINED:
        return False
    known = docker_networks.read(folder) or ()
    return {key for each in known if each.internal for key in (each.id, each.id[:12], each.name)} >= networks
