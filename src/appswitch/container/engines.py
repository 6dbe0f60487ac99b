"""What an engine knows of a container. Only annotations reach a runtime: the rest is read from the engine's files.

The engine is told by the places of its files, never by annotations: Podman lets an image bring its own.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

from appswitch.container import spec, wishes
from appswitch.container.facts import Facts
from appswitch.container.spec import Document
from appswitch.model.container import POD
from appswitch.model.identity import Refusal

_CRI, _COMPOSE = "io.kubernetes.cri.", "com.docker.compose."
#: A record of Docker's database of networks: JSON with sorted keys. Before version 26 nothing else shows it.
_NETWORK = re.compile(rb'"id":"(\w{64})",[^{}]*?"internal":(true|false),.*?"name":"([^"]*)","networkType"')
_HALF_CHARACTER = re.compile("[\ud800-\udfff]")


def facts(container: str, bundle: Path, config: Document) -> Facts | None:
    """None for the container that only holds a pod's namespaces. Refusal."""
    annotations = config.get("annotations") or {}
    for file in ("hostname", "hosts", "resolv.conf"):
        folder = Path(spec.mount_at(config, f"/etc/{file}").get("source", "")).parent
        if folder.name == container and (folder / "config.v2.json").exists():
            return _of_docker(folder, annotations)
    if bundle.parent.name.startswith("moby"):
        raise Refusal("Docker's name and labels of this container cannot be found: do not mount over /etc/hostname")
    if bundle.name == "userdata":
        return _of_podman(container, bundle.parents[1], annotations)
    if annotations.get(_CRI + "container-type") == "sandbox":
        return None
    if name := annotations.get(_CRI + "container-name"):
        pod = f"{annotations[_CRI + 'sandbox-namespace']}/{annotations[_CRI + 'sandbox-name']}"
        return Facts(name, annotations, owner=POD + pod, engine="cri")
    return Facts(container[:63], annotations)


def _of_docker(folder: Path, annotations: Document) -> Facts:
    container, host = (json.loads((folder / name).read_bytes()) for name in ("config.v2.json", "hostconfig.json"))
    if any(host.get(key) for key in ("DnsSearch", "DnsOptions")):
        raise Refusal("a container has the switch's resolv.conf: leave --dns-search and --dns-option out")
    data = folder.parents[1]
    labels, image_labels = container["Config"].get("Labels") or {}, _image_labels(data, container)
    name, owner = compose_name(container["Name"].lstrip("/"), labels, image_labels)
    bindings = host.get("PortBindings") or {}
    exposed = container["Config"].get("ExposedPorts") if host.get("PublishAllPorts") else None
    return Facts(
        name,
        annotations,
        labels,
        image_labels,
        owner,
        published=[*bindings, *(exposed or ())],
        expose=_exposures(bindings) if host["NetworkMode"] == "none" else (),
        internal=_is_internal(data, list(container["NetworkSettings"].get("Networks") or ())),
        folder=str(folder),
        stop_signal=container["Config"].get("StopSignal") or "",
        project=owner.removeprefix("project "),
        engine="docker",
        engine_dns=host["NetworkMode"] not in ("default", "bridge", "none"),
    )


def _image_labels(data: Path, container: Document) -> Document | None:
    """None when they cannot be known, as where containerd stores Docker's images."""
    path = data / "image" / container["Driver"] / "imagedb/content" / container["Image"].replace(":", "/")
    try:
        image = json.loads(path.read_bytes(), object_pairs_hook=tuple)
    except (OSError, ValueError):
        return None
    found = [labels for config in _members(image, "config") for labels in _members(config, "labels")]
    labels = dict(found[0]) if found else {}
    # Go merges what stands twice, and replaces half characters: then Docker's reading would differ from ours.
    return labels if len(found) < 2 and _is_unicode(labels) else None


def _is_unicode(document: object) -> bool:
    return not _HALF_CHARACTER.search(json.dumps(document, ensure_ascii=False))


def _members(pairs: tuple[tuple[str, object], ...], name: str) -> list[tuple[tuple[str, object], ...]]:
    """The objects of this name as Go reads them: in any case, and all if there are several."""
    return [value for key, value in pairs if key.casefold() == name and isinstance(value, tuple)]


def compose_name(name: str, labels: Document, image_labels: Document | None) -> tuple[str, str]:
    """(name, owner): service and project if Compose has made the container. An image may have its labels, too."""
    project, service, digest = (labels.get(_COMPOSE + key) for key in ("project", "service", "config-hash"))
    if not (project and service) or labels.get(_COMPOSE + "oneoff") == "True":
        return name, ""
    if image_labels is None:
        by_compose = bool(re.fullmatch(rf"{re.escape(project)}-{re.escape(service)}-\d+", name))
    else:
        by_compose = bool(digest) and digest != image_labels.get(_COMPOSE + "config-hash")
    return (service, f"project {project}") if by_compose else (name, "")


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


def _is_internal(data: Path, networks: list[str]) -> bool:
    """Were all these networks, given by name or id, made with --internal?"""
    database = data / "network/files/local-kv.db"
    if "bridge" in networks or not database.exists():
        return False
    records = _NETWORK.findall(database.read_bytes())
    internal = {word.decode() for id_, flag, name in records if flag == b"true" for word in (id_, id_[:12], name)}
    return internal.issuperset(networks)


def _of_podman(container: str, store: Path, annotations: Document) -> Facts:
    """`store`: DRIVER-containers of containers-storage.conf(5)."""
    records = (record for path in store.glob("*containers.json") for record in json.loads(path.read_bytes()))
    record = next((record for record in records if record["id"] == container), None)
    if record is None:
        raise Refusal(f"Podman's record of this container is not in {store}: run it without --transient-store")
    if record.get("image") and wishes.ours(annotations):
        path = store.with_name(store.name.replace("-containers", "-images")) / record["image"] / "manifest"
        manifest = json.loads(path.read_bytes(), object_pairs_hook=tuple)
        if not _is_unicode(manifest):
            raise Refusal("the image's manifest is not Unicode, so its annotations cannot be told: build it again")
        for key, value in (pair for pairs in _members(manifest, "annotations") for pair in pairs):
            if value and annotations.get(key) == value and wishes.ours({key: ""}):
                raise Refusal(
                    f"the image has the annotation {key[:80]}, and an image may not choose its identity: "
                    f"give another value, or none with --annotation {key[:80]}="
                )
    return Facts(record["names"][0], annotations, folder=str(store / container / "userdata"), engine="podman")
