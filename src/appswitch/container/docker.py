"""What Docker knows of a container. Its API cannot be asked: an inspect waits until the container has started."""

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
    """Find the container's folder in Docker's data root, which also has its root file system and its files in /etc."""
    sources = [spec.mount_at(config, f"/etc/{name}").get("source", "") for name in ("hostname", "hosts", "resolv.conf")]
    paths = map(Path, ((config.get("root") or {}).get("path", ""), *sources))
    folders = (parent / "containers" / container for path in paths if path.is_absolute() for parent in path.parents)
    return next((folder for folder in folders if (folder / _CONFIG).exists()), None)


def facts(folder: Path, bundle: Path, annotations: Document) -> Facts:
    """Raises Refusal if the container publishes a port that cannot be opened."""
    container, host = _read(folder)
    labels = container["Config"].get("Labels") or {}
    # Networks and published ports belong to the container whose network it joins, if any.
    holder, holder_host = _network_holder(folder)
    exposed = holder["Config"].get("ExposedPorts") if holder_host.get("PublishAllPorts") else None
    networks = set(holder["NetworkSettings"].get("Networks") or ())
    return Facts(
        container["Name"].lstrip("/"),
        annotations,
        labels,
        _image_labels(folder.parents[1], bundle, container, labels),
        published=[*(holder_host.get("PortBindings") or ()), *(exposed or ())],
        expose=_exposures(host.get("PortBindings") or {}) if host["NetworkMode"] == "none" else (),
        internal=_is_internal(folder, networks),
        folder=str(folder),
        stop_signal=container["Config"].get("StopSignal") or "",
        host_network=holder_host["NetworkMode"] == "host",
        engine="docker",
        engine_dns=bool(networks - _PREDEFINED),
    )


def _read(folder: Path) -> tuple[Document, Document]:
    return json.loads((folder / _CONFIG).read_bytes()), json.loads((folder / _HOST_CONFIG).read_bytes())


def _network_holder(folder: Path) -> tuple[Document, Document]:
    container, host = _read(folder)
    kind, _, other = host["NetworkMode"].partition(":")
    # Docker has replaced the name by the ID, unless the other container was created later.
    if kind == "container" and (folder.parent / other / _CONFIG).exists():
        return _network_holder(folder.parent / other)
    return container, host


def _image_labels(data: Path, bundle: Path, container: Document, labels: Document) -> Document | None:
    classic = data / "image" / container["Driver"] / "imagedb/content" / container["Image"].replace(":", "/")
    if classic.exists():
        return images.labels([classic], labels)
    # The containerd image store. A bundle links to ROOT/PLUGIN/NAMESPACE/ID in containerd's root.
    root = (bundle / "work").resolve().parent.parent.parent
    return images.labels(images.configs_in(root / "io.containerd.content.v1.content/blobs", container["Image"]), labels)


def _exposures(bindings: Document) -> list[str]:
    """-p as --expose."""
    found = []
    for port, places in bindings.items():
        number, _, protocol = port.partition("/")
        for place in places:
            if protocol != "tcp" or not place["HostPort"].isdecimal():
                raise Refusal("with --network none, -p takes only HOSTPORT:PORT of TCP: leave --network none out")
            address = f"[{place['HostIp']}]" if ":" in place["HostIp"] else place["HostIp"]
            found.append(":".join(filter(None, (address, place["HostPort"], number))))
    return found


def _is_internal(folder: Path, networks: set[str]) -> bool:
    """Whether all these networks, given by name or ID, were created with --internal."""
    if not networks or networks & _PREDEFINED:
        return False
    known = docker_networks.read(folder) or ()
    return {word for each in known if each.internal for word in (each.id, each.id[:12], each.name)} >= networks
