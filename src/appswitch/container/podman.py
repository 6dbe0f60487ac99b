"""What Podman knows of a container. `podman inspect` cannot be asked: it waits until the container has started."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from appswitch.container import bolt, images, options
from appswitch.container.facts import Facts
from appswitch.container.spec import Document
from appswitch.model.identity import Refusal

DEFAULT_NETWORK = "podman"
_NETAVARK, _CNI = Path("/etc/containers/networks"), Path("/etc/cni/net.d")


class Network(NamedTuple):
    name: str
    bridge: str
    internal: bool = False
    dns: bool = False


def load_sqlite() -> ModuleType | None:
    """Imported on demand, because it would stay in every process of the switch. Call this before a chroot."""
    try:
        import sqlite3
    except ImportError:
        return None
    return sqlite3


def facts(container: str, store: Path, annotations: Document) -> Facts:
    """`store`: DRIVER-containers of containers-storage.conf(5). Raises Refusal."""
    records = (record for path in store.glob("*containers.json") for record in json.loads(path.read_bytes()))
    record = next((record for record in records if record["id"] == container), None)
    if record is None:
        raise Refusal(f"Podman's record of this container is not in {store}: run it without --transient-store")
    image = store.with_name(store.name.replace("-containers", "-images")) / record.get("image", "")
    if record.get("image") and options.ours(annotations):
        _check_annotations(image / "manifest", annotations)
    found = Facts(record["names"][0], annotations, folder=str(store / container / "userdata"), engine="podman")
    config = _config(store.parent, container)
    if config is None:
        if annotations.get("io.container.manager") == "cri-o":  # the same storage, without Podman's database
            return found
        raise Refusal(
            f"the container's labels cannot be read, because Podman's database is not in {store.parent} or Python "
            "lacks sqlite3: remove static_dir from containers.conf, or run the container with runc"
        )
    labels = config.get("labels") or {}
    # containers-storage names a file by its key in base64.
    image_config = image / ("=" + base64.b64encode(f"sha256:{image.name}".encode()).decode())
    # Networks and published ports belong to the container whose network it joins, if any.
    holder = (_config(store.parent, config["netNsCtr"]) or {}) if config.get("netNsCtr") else config
    names, known = holder.get("newNetworks") or (), {network.name: network for network in networks()}
    attached = [known.get(name, Network(name, "")) for name in names]
    return replace(
        found,
        labels=labels,
        image_labels=images.labels([image_config], labels) if record.get("image") else {},
        published=list(_published(holder)),
        internal=bool(attached) and all(network.internal for network in attached),
        engine_dns=any(network.dns for network in attached),
    )


def _check_annotations(manifest: Path, annotations: Document) -> None:
    try:
        of_image = images.manifest_annotations(manifest, annotations)
    except ValueError:
        raise Refusal("the image's manifest is not UTF-8, so its annotations cannot be read: build it again") from None
    for key, value in of_image.items():
        if value and options.ours({key: ""}):
            raise Refusal(
                f"the image has the annotation {key[:80]}, and an image may not choose its identity: "
                f"give another value, or none with --annotation {key[:80]}="
            )


def _config(root: Path, container: str) -> Document | None:
    """Read the container's record from Podman's database: BoltDB, or SQLite from version 4.8."""
    with suppress(OSError, ValueError, KeyError):
        path = root / "libpod/bolt_state.db"
        config: Document = json.loads(bolt.read(path, "ctr", container)[b"config"])
        return config | {"newNetworks": [name.decode() for name in bolt.read(path, "ctr", container, "networks")]}
    if (sqlite3 := load_sqlite()) is not None:
        uri = f"{(root / 'db.sql').as_uri()}?mode=ro"
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True, timeout=30)) as database:
            for (text,) in database.execute("SELECT JSON FROM ContainerConfig WHERE ID = ?", [container]):
                return dict(json.loads(text))
    return None


def _published(config: Document) -> Iterator[str]:
    for mapping in config.get("newPortMappings") or ():
        first = mapping["container_port"]
        for protocol in (mapping.get("protocol") or "tcp").split(","):
            yield from (f"{port}/{protocol}" for port in range(first, first + (mapping.get("range") or 1)))


def networks() -> list[Network]:
    """Read the networks' files, of either backend. See podman-network(1)."""
    found = [Network(DEFAULT_NETWORK, bridge) for bridge in ("podman0", "cni-podman0")]  # it needs no file
    for path in (*_CNI.glob("*.conflist"), *_NETAVARK.glob("*.json")):
        with suppress(OSError, ValueError, LookupError, TypeError):
            file = json.loads(path.read_bytes())
            if path.suffix == ".json":
                found.append(Network(file["name"], file["network_interface"], file["internal"], file["dns_enabled"]))
            else:
                bridge, dns = file["plugins"][0], any(plugin["type"] == "dnsname" for plugin in file["plugins"])
                found.append(Network(file["name"], bridge["bridge"], not bridge.get("isGateway"), dns))
    return found
