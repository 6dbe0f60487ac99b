"""Reads what Podman knows about a container from its files. `podman inspect` would block until it has started."""

import base64
import json
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from appswitch.features.containers.engines import bolt, images, unknown_format
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import options
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.identity import Refusal

DEFAULT_NETWORK = "podman"
_NETAVARK, _CNI = Path("/etc/containers/networks"), Path("/etc/cni/net.d")


class PodmanNetwork(NamedTuple):
    """A network of Podman's. `dns` says whether Podman resolves container names on it."""

    name: str
    bridge: str
    internal: bool = False
    dns: bool = False


def load_sqlite() -> ModuleType | None:
    """Return the sqlite3 module, or None if Python lacks it. Call this before a chroot.

    It is imported on demand, because it would otherwise take memory in every process of the switch.
    """
    try:
        import sqlite3
    except ImportError:
        return None
    return sqlite3


def facts(container: str, store: Path, annotations: Document) -> Facts:
    """Return the container's facts. Raises Refusal if they cannot be read.

    `store` is the folder DRIVER-containers of containers-storage.conf(5).
    """
    records = (record for path in store.glob("*containers.json") for record in json.loads(path.read_bytes()))
    record = next((record for record in records if record["id"] == container), None)
    if record is None:
        raise Refusal(f"Podman's record of this container is not in {store}: run it without --transient-store")
    image = store.with_name(store.name.replace("-containers", "-images")) / record.get("image", "")
    cleared = {}
    if record.get("image") and options.appswitch_keys(annotations):
        cleared = _cleared_annotations(image / "manifest", annotations)
    basic_facts = Facts(record["names"][0], annotations, folder=str(store / container / "userdata"), engine="podman")
    if (config := _read_config(store.parent, container)) is None:
        if annotations.get("io.container.manager") == "cri-o":  # CRI-O has the same storage, but no database
            return replace(basic_facts, image_labels=cleared or None)
        raise Refusal(
            f"the container's labels cannot be read, because {store.parent} has no database of Podman's in a known "
            "format, or Python lacks sqlite3: remove static_dir from containers.conf, upgrade AppSwitch, or run the "
            "container with runc"
        )
    labels = config.get("labels") or {}
    # containers-storage names a file by its key in base64.
    image_config = image / ("=" + base64.b64encode(f"sha256:{image.name}".encode()).decode())
    image_labels = images.labels([image_config], labels) if record.get("image") else {}
    # Networks and published ports belong to the container whose network it joins, if any.
    network_owner = _network_owner(store.parent, config)
    attached = _attached_networks(network_owner)
    # With slirp4netns or pasta, a container has addresses but none of Podman's networks.
    is_user_mode = network_owner.get("networkMode", "").partition(":")[0] in ("slirp4netns", "pasta")
    return replace(
        basic_facts,
        labels=labels,
        upstreams=network_owner.get("dnsServer") or (),
        extra_hosts=list(_extra_hosts(network_owner)),
        names=list(_names(network_owner, [network.name for network in attached if network.dns])),
        image_labels=None if image_labels is None else cleared | image_labels,
        published=list(_published_ports(network_owner)),
        internal=bool(attached) and all(network.internal for network in attached),
        engine_dns=any(network.dns for network in attached),
        has_network=bool(attached),
        is_disconnected=network_owner["createNetNS"] and not attached and not is_user_mode,
    )


def _network_owner(root: Path, config: Document) -> Document:
    """Return the record of the container that owns this one's network namespace. Raises ValueError."""
    if not (other := config.get("netNsCtr")):
        return config
    if (other_config := _read_config(root, other)) is None:
        raise ValueError(f"it joins the network of {other[:12]}, which was not found")
    return _network_owner(root, other_config)


def _attached_networks(config: Document) -> list[PodmanNetwork]:
    """Return the networks in a container's record. Raises Refusal if the file of one has an unknown format."""
    # Podman 6 writes a list, and earlier versions a table by name.
    names = [each["name"] for each in config.get("orderedNetworks") or ()] or (config.get("newNetworks") or {}).keys()
    known = {network.name: network for network in networks()}
    for name in names:
        if name not in known and (path := _NETAVARK / f"{name}.json").exists():
            raise unknown_format.refusal("podman", f"{path} cannot be read")
    return [known.get(name, PodmanNetwork(name, "")) for name in names]


def _cleared_annotations(manifest: Path, annotations: Document) -> dict[str, str]:
    """Return the image's annotations that the container clears. Raises Refusal if it has one of appswitch.* too."""
    try:
        image_annotations = images.manifest_annotations(manifest, annotations)
    except ValueError:
        raise Refusal("the image's manifest is not UTF-8, so its annotations cannot be read: build it again") from None
    for key in image_annotations:
        if annotations[key] and options.appswitch_keys({key: ""}):
            raise Refusal(
                f"the image has the annotation {key[:80]}, and an image may not choose its identity: "
                f"give another value, or none with --annotation {key[:80]}="
            )
    return {key: value for key, value in image_annotations.items() if not annotations[key]}


def _read_config(root: Path, container: str) -> Document | None:
    """Read the container's record from Podman's database: BoltDB up to version 5, or SQLite from version 4.8."""
    with suppress(OSError, ValueError, KeyError):
        path = root / "libpod/bolt_state.db"
        config: Document = json.loads(bolt.read(path, "ctr", container)[b"config"])
        attached = bolt.read(path, "ctr", container, "networks")
        return config | {"newNetworks": {name.decode(): _network_options(value) for name, value in attached.items()}}
    if (sqlite3 := load_sqlite()) is not None:
        uri = f"{(root / 'db.sql').as_uri()}?mode=ro"
        with suppress(sqlite3.Error), closing(sqlite3.connect(uri, uri=True, timeout=30)) as database:
            for (text,) in database.execute("SELECT JSON FROM ContainerConfig WHERE ID = ?", [container]):
                return dict(json.loads(text))
    return None


def all_configs(store: Path) -> Iterator[Document]:
    """Yield the database's record of each container in the store, whether it runs or not."""
    for folder in store.iterdir():
        if folder.is_dir() and (config := _read_config(store.parent, folder.name)) is not None:
            yield config


def _network_options(value: bytes) -> Document:
    """Parse a container's options for one network in BoltDB. Podman 3 has stored its ID there instead."""
    return dict(json.loads(value)) if value.startswith(b"{") else {}


def _extra_hosts(config: Document) -> Iterator[tuple[str, str]]:
    """Yield each name and address of --add-host, which takes several names with semicolons between them."""
    for entry in config.get("hostsAdd") or ():
        names, _, address = entry.partition(":")
        yield from ((name, address) for name in names.split(";"))


def _names(config: Document, with_dns: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each of these networks with the names by which Podman's DNS server knows a container there."""
    ordered = {each["name"]: each for each in config.get("orderedNetworks") or ()}
    for network in with_dns:
        settings = (ordered or config["newNetworks"]).get(network) or {}
        yield from ((network, name) for name in (config.get("name", ""), *(settings.get("aliases") or ())))


def _published_ports(config: Document) -> Iterator[str]:
    """Yield the container's published ports, such as 80/tcp."""
    for mapping in config.get("newPortMappings") or ():
        first = mapping["container_port"]
        for protocol in (mapping.get("protocol") or "tcp").split(","):
            yield from (f"{port}/{protocol}" for port in range(first, first + (mapping.get("range") or 1)))


def networks() -> list[PodmanNetwork]:
    """Return the networks that are configured for either backend, Netavark or CNI. See podman-network(1)."""
    configured = [PodmanNetwork(DEFAULT_NETWORK, bridge) for bridge in ("podman0", "cni-podman0")]  # it needs no file
    for path in (*_CNI.glob("*.conflist"), *_NETAVARK.glob("*.json")):
        with suppress(OSError, ValueError, LookupError, TypeError):
            file = json.loads(path.read_bytes())
            if path.suffix == ".json":
                device = file.get("network_interface", "")  # a macvlan network need not name one
                network = PodmanNetwork(file["name"], device, file["internal"], file["dns_enabled"])
            else:
                bridge, dns = file["plugins"][0], any(plugin["type"] == "dnsname" for plugin in file["plugins"])
                network = PodmanNetwork(file["name"], bridge["bridge"], not bridge.get("isGateway"), dns)
            configured.append(network)
    return configured
