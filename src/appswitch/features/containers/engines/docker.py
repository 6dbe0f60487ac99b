"""Reads what Docker knows about a container, mostly from its files. An inspect would block until it has started."""

import ipaddress
import json
import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.features.containers.engines import bolt, images, saved_labels
from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime import spec
from appswitch.features.containers.runtime.spec import Document
from appswitch.model.identity import Refusal

_CONFIG, _HOST_CONFIG = "config.v2.json", "hostconfig.json"
#: Docker replaces this file in a container's folder when the container's names change.
NAMES_FILE = _CONFIG
_PREDEFINED_NETWORKS = {"bridge", "host", "none"}
_NETWORK_ID = re.compile("[0-9a-f]{12,64}")
_DAEMON_SETTINGS = Path("/etc/docker/daemon.json")
SOCKET = "/run/docker.sock"
#: Seconds. At boot, dockerd listens but does not answer until it has started the containers with a restart policy.
_API_TIMEOUT = 0.5
_ENABLE_ICC = "com.docker.network.bridge.enable_icc"
READ_ERRORS = (OSError, ValueError, LookupError, TypeError, AttributeError)


class DockerNetwork(NamedTuple):
    """A network as `docker network inspect` describes it. `options` holds the driver's options."""

    id: str
    name: str
    driver: str
    subnets: list[ipaddress.IPv4Network | ipaddress.IPv6Network]
    internal: bool
    options: Mapping[str, str]

    @property
    def routed(self) -> bool:
        """Whether the network spans more than this host."""
        return self.driver in ("overlay", "macvlan", "ipvlan")

    @property
    def isolated(self) -> bool:
        """Whether its containers may be unable to reach each other. An unknown driver is assumed to isolate them."""
        if self.driver == "bridge":
            return self.options.get(_ENABLE_ICC, "true").lower() not in ("1", "t", "true")
        private = self.options.get("macvlan_mode", self.options.get("ipvlan_flag")) in ("private", "vepa")
        return private or not self.routed


def folder_of(container: str, config: Document) -> Path | None:
    """Find the container's folder in Docker's data root, from the paths of its root file system and its /etc files."""
    sources = [spec.mount_at(config, f"/etc/{name}").get("source", "") for name in ("hostname", "hosts", "resolv.conf")]
    paths = map(Path, ((config.get("root") or {}).get("path", ""), *sources))
    folders = (parent / "containers" / container for path in paths if path.is_absolute() for parent in path.parents)
    return next((folder for folder in folders if (folder / _CONFIG).exists()), None)


def facts(folder: Path, bundle: Path, annotations: Document) -> Facts:
    """Return the facts of the container in this folder. Raises Refusal if it publishes a port that cannot be opened."""
    container, host_config = _read_configs(folder)
    labels = container["Config"]["Labels"] or {}
    # Networks and published ports belong to the container whose network it joins, if any.
    owner, owner_host_config = _network_owner(folder)
    exposed = owner["Config"].get("ExposedPorts") if owner_host_config.get("PublishAllPorts") else None
    attached = set((owner["NetworkSettings"]["Networks"] or {}).keys())
    manifest = container.get("ImageManifest") or {}
    return Facts(
        container["Name"].lstrip("/"),
        annotations,
        labels,
        _image_labels(folder, bundle, container, labels),
        published=[*(owner_host_config["PortBindings"] or ()), *(exposed or ())],
        expose=_exposures(host_config.get("PortBindings") or {}) if host_config["NetworkMode"] == "none" else (),
        internal=_is_internal(folder, attached),
        folder=str(folder),
        stop_signal=container["Config"].get("StopSignal") or "",
        host_network=owner_host_config["NetworkMode"] == "host",
        engine="docker",
        engine_dns=bool(attached - _PREDEFINED_NETWORKS),
        has_network=bool(attached - {"host", "none"}),
        upstreams=owner_host_config.get("Dns") or _daemon_setting("dns"),
        extra_hosts=[entry.split(":", 1) for entry in owner_host_config.get("ExtraHosts") or () if ":" in entry],
        names=list(_names(folder, owner)),
        links=list(_links(folder, owner)),
        is_disconnected=not attached and owner_host_config["NetworkMode"] not in ("host", "none"),
        image_digests=[digest for digest in (container["Image"], manifest.get("digest")) if digest],
    )


def current_names(folder: Path) -> list[tuple[str, str]]:
    """Return `Facts.names` of the container in this folder, as they are now. Raises one of READ_ERRORS."""
    return list(_names(folder, _network_owner(folder)[0]))


def _names(folder: Path, container: Document) -> Iterator[tuple[str, str]]:
    """Yield each network and name by which Docker's DNS server knows a container."""
    for name in (
        container["Name"].lstrip("/"),
        container.get("ID", "")[:12],
        container["Config"].get("Hostname") or "",
    ):
        yield "", name
    yield from _per_network(folder, container, "Aliases")


def _links(folder: Path, container: Document) -> Iterator[tuple[str, str, str]]:
    """Yield the network, alias and target of each link, which Docker stores as NAME:ALIAS or /NAME:/OWNER/ALIAS."""
    for network, link in _per_network(folder, container, "Links"):
        target, _, alias = link.partition(":")
        if alias:
            yield network, alias.rpartition("/")[2], target.lstrip("/")


def _per_network(folder: Path, container: Document, key: str) -> Iterator[tuple[str, str]]:
    """Yield the network's name with each item of a list that a container has for each of its networks."""
    for network, endpoint in (container["NetworkSettings"].get("Networks") or {}).items():
        items = (endpoint or {}).get(key) or ()
        if items and _NETWORK_ID.fullmatch(network):
            network = next((each.name for each in networks(folder) or () if each.id.startswith(network)), network)
        yield from ((network, item) for item in items)


def configured_host_gateways() -> list[str]:
    """Return the addresses that Docker's settings give to `host-gateway`, if any."""
    return _daemon_setting("host-gateway-ips") or _daemon_setting("host-gateway-ip")


def _daemon_setting(key: str) -> list[str]:
    """Return the texts that a key has in Docker's settings file."""
    with suppress(*READ_ERRORS):
        value = json.loads(_DAEMON_SETTINGS.read_bytes())[key]
        return [each for each in ([value] if isinstance(value, str) else value) if isinstance(each, str) and each]
    return []


def _read_configs(folder: Path) -> tuple[Document, Document]:
    return json.loads((folder / _CONFIG).read_bytes()), json.loads((folder / _HOST_CONFIG).read_bytes())


def _network_owner(folder: Path) -> tuple[Document, Document]:
    """Like `_read_configs`, but for the container that owns the network namespace (--network container:NAME)."""
    container, host_config = _read_configs(folder)
    kind, _, other = host_config["NetworkMode"].partition(":")
    if kind != "container":
        return container, host_config
    # Docker has replaced the name by the ID, unless the other container was created later.
    is_id = (folder.parent / other / _CONFIG).exists()
    return _network_owner(folder.parent / other if is_id else _folder_named(folder.parent, other))


def _folder_named(containers: Path, name: str) -> Path:
    """Return the folder of the container with this name. Raises ValueError if there is none."""
    for path in containers.glob(f"*/{_CONFIG}"):
        with suppress(FileNotFoundError):  # that container has just been removed
            if json.loads(path.read_bytes())["Name"].lstrip("/") == name.lstrip("/"):
                return path.parent
    raise ValueError(f"it joins the network of {name}, which was not found")


def _image_labels(folder: Path, bundle: Path, container: Document, labels: Document) -> Document | None:
    """Return the image's labels that the container has or clears, or None if the image could never be read."""
    if not labels:
        return {}
    read = partial(_read_image_labels, folder.parents[1], bundle, container, labels)
    # The saved answer comes first, because a part of the image, such as one platform, may have been removed since.
    if (saved := saved_labels.load(folder)) is not None:
        may_lack_cleared = any(not value and key.startswith("appswitch.") for key, value in labels.items())
        return (read() or {}) | saved if may_lack_cleared else saved  # 0.9.0 has not saved those
    if (found := read()) is not None:
        saved_labels.save(folder, found)
    return found


def _read_image_labels(data_root: Path, bundle: Path, container: Document, labels: Document) -> Document | None:
    """Return the image's labels that the container has or clears, or None if the image cannot be read."""
    image_database = data_root / "image" / container["Driver"] / "imagedb/content"
    if (config := image_database / container["Image"].replace(":", "/")).exists():  # the classic image store
        return images.labels([config], labels)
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


def _is_internal(folder: Path, attached: set[str]) -> bool:
    """Return whether all these networks, given by name or ID, were created with --internal."""
    if not attached or attached & _PREDEFINED_NETWORKS:
        return False
    known = networks(folder) or ()
    return {key for each in known if each.internal for key in (each.id, each.id[:12], each.name)} >= attached


def networks(folder: Path) -> list[DockerNetwork] | None:
    """Return the networks of the daemon that owns this container folder, by its API or else its database, or None."""
    with suppress(*READ_ERRORS):
        # The socket may be another daemon's. Unlike an inspect, a listing does not wait for the container's lock.
        if request(f"/containers/json?all=1&filters=%7B%22id%22:%5B%22{folder.name}%22%5D%7D"):
            return [_from_api(each) for each in request("/networks") if not each.get("ConfigOnly")]
    with suppress(*READ_ERRORS):
        values = bolt.read(folder.parents[1] / "network/files/local-kv.db", "libnetwork")
        # A value begins with a counter of 8 bytes.
        records = [value[8:] for key, value in values.items() if key.startswith(b"docker/network/v1.0/network/")]
        return [_from_database(each) for each in map(json.loads, filter(None, records)) if not each.get("configOnly")]
    return None


def request(path: str, method: str = "GET", timeout: float = _API_TIMEOUT) -> Any:
    """Send a request to Docker's API and return the decoded JSON, if any. Raises OSError or ValueError."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(timeout)
        sock.connect(SOCKET)
        sock.sendall(f"{method} {path} HTTP/1.0\r\nHost: docker\r\n\r\n".encode(), socket.MSG_NOSIGNAL)
        head, _, body = b"".join(iter(lambda: sock.recv(1 << 16), b"")).partition(b"\r\n\r\n")
    if head.split()[1] not in (b"200", b"204", b"304"):
        raise ValueError(body or head)
    return json.loads(body or b"null")


def _from_api(network: Any) -> DockerNetwork:
    pools = filter(None, (each.get("Subnet") for each in network["IPAM"].get("Config") or ()))
    subnets = [ipaddress.ip_network(pool, strict=False) for pool in pools]  # the subnet of --bip may have host bits
    options = network.get("Options") or {}
    return DockerNetwork(network["Id"], network["Name"], network["Driver"], subnets, network["Internal"], options)


def _from_database(record: Any) -> DockerNetwork:
    pools = [each for key in ("ipamV4Info", "ipamV6Info") for each in json.loads(record.get(key) or "[]")]
    subnets = [ipaddress.ip_network(json.loads(each["IPAMData"])["Pool"], strict=False) for each in pools]
    options = (record.get("generic") or {}).get("com.docker.network.generic") or {}
    return DockerNetwork(record["id"], record["name"], record["networkType"], subnets, record["internal"], options)
