"""Rewrites the engine's descriptions of objects in place, so that they have the client's names and ports. No I/O."""

import posixpath
from collections.abc import Callable

from appswitch.features.docker import ports, socket_mounts
from appswitch.features.docker.filters import ANONYMOUS_LABEL
from appswitch.features.docker.images import views
from appswitch.features.docker.images.tags import ImageTags
from appswitch.features.docker.names import (
    BUILT_IN_NETWORKS,
    CONTAINERS,
    DOORWAY_PREFIX,
    NETWORKS,
    VOLUMES,
    Names,
    labels_of,
)
from appswitch.features.docker.settings import Document


def is_listed(kind: str, document: Document, names: Names, *, is_selected: bool = False) -> bool:
    is_built_in = kind == NETWORKS and document["Name"] in BUILT_IN_NETWORKS
    return is_built_in or names.lists(names.owner_of(document), is_selected=is_selected)


def show(kind: str, document: Document, names: Names) -> Document:
    """Rewrite and return an object of a listing or an inspection."""
    if kind == CONTAINERS:
        _show_ports(document)
        socket_mounts.show(document)
        _show_container(document, names)
        views.show_container(document, ImageTags(names.owner))
    elif kind == NETWORKS:
        for key, endpoint in list((document.get("Containers") or {}).items()):
            if endpoint["Name"].startswith(DOORWAY_PREFIX):
                del document["Containers"][key]
            _change(endpoint, "Name", names.shown)
    _change(document, "Name", names.shown)
    labelled = document.get("Config") or document
    if labelled.get("Labels"):
        labelled["Labels"] = names.shown_labels(labelled["Labels"])
    return document


def show_event(event: Document, names: Names) -> Document | None:
    """Rewrite and return an event, or return None if it is about an object that the copy cannot use."""
    if not views.show_event(event, ImageTags(names.owner)):
        return None
    actor = event.get("Actor") or {}
    attributes = actor.get("Attributes") or {}
    match event.get("Type"):
        case "container" if names.may_use(names.owner_by(attributes)):
            actor["Attributes"] = names.shown_labels(attributes)
        case "network" if names.has_name(attributes.get("name", "")):
            pass
        case "volume" if names.has_name(actor.get("ID", "")):
            _change(actor, "ID", names.shown)
        case "container" | "network" | "volume":
            return None
    for key in ("name", "oldName"):
        _change(actor.get("Attributes") or {}, key, names.shown)
    return event


def show_statistics(sample: Document, names: Names) -> Document:
    """Rewrite and return one sample of `docker stats`."""
    _change(sample, "name", names.shown)
    return sample


def show_usage(usage: Document, names: Names) -> None:
    """Rewrite the reply of `docker system df`. Since version 1.52 of the API, its lists are one level down."""
    views.show_usage(usage, ImageTags(names.owner))
    for kind, key, section in ((CONTAINERS, "Containers", "ContainerUsage"), (VOLUMES, "Volumes", "VolumeUsage")):
        for holder, name in ((usage, key), (usage.get(section) or {}, "Items")):
            if holder.get(name):
                holder[name] = [show(kind, each, names) for each in holder[name] if is_listed(kind, each, names)]


def merge_prunes(reports: list[Document], names: Names) -> Document:
    """Combine the replies of several prunes. Each has a list of names or IDs, and may have a number of bytes."""
    merged: Document = {}
    for key, value in (item for report in reports for item in report.items()):
        if isinstance(value, int):
            merged[key] = merged.get(key, 0) + value
        elif value:
            merged[key] = [*(merged.get(key) or ()), *map(names.shown, value)]
        else:
            merged.setdefault(key, value)
    return merged


def _change(document: Document, key: str, change: Callable[[str], str]) -> None:
    """Apply a function to a field that is a string or a list of strings, if the document has it."""
    if value := document.get(key):
        document[key] = change(value) if isinstance(value, str) else list(map(change, value))


def _show_container(container: Document, names: Names) -> None:
    def shown_link(link: str) -> str:
        return ":".join(map(names.shown, link.split(":")))

    def shown_bind(bind: str) -> str:
        return bind.removeprefix(names.prefix)

    _change(container, "Names", names.shown)
    host = container.get("HostConfig") or {}
    if isinstance(state := container.get("State"), dict):  # a listing has only a word
        _change(state, "Error", names.shown_text)
    for key in ("NetworkMode", "PidMode", "IpcMode"):  # each may be `container:NAME`
        _change(host, key, names.shown_text)
    _change(host, "Binds", shown_bind)
    _change(host, "Links", shown_link)
    for mount in host.get("Mounts") or ():
        if mount.get("Type") == "volume":
            _change(mount, "Source", names.shown)
        if labels := (mount.get("VolumeOptions") or {}).get("Labels"):
            mount["VolumeOptions"]["Labels"] = names.shown_labels(labels)
    _hide_added_mounts(container)
    for mount in container.get("Mounts") or ():
        _change(mount, "Name", names.shown)
    settings = container.get("NetworkSettings") or {}
    if networks := settings.get("Networks"):
        settings["Networks"] = {names.shown(name): endpoint for name, endpoint in networks.items()}
        for network, endpoint in settings["Networks"].items():
            _change(endpoint, "Links", shown_link)
            for key in ("Aliases", "DNSNames") if names.is_separate else ():
                if listed := list(dict.fromkeys(map(names.shown, endpoint.get(key) or ()))):
                    added = {f"{name}.{network}" for name in listed}
                    endpoint[key] = [name for name in listed if name not in added]


def _hide_added_mounts(container: Document) -> None:
    """Leave out the mounts by which the container's anonymous volumes have got the copy's label."""
    host, volumes = container.get("HostConfig") or {}, (container.get("Config") or {}).get("Volumes") or ()
    added = [{"Type": "volume", "Target": posixpath.normpath(target)} for target in volumes]
    for mount in list(host.get("Mounts") or ()):
        options = mount.get("VolumeOptions") or {}
        has_labels = bool((options.get("Labels") or {}).keys() - {ANONYMOUS_LABEL})
        has_options = has_labels or any(options[key] for key in options.keys() - {"Labels"})
        if not has_options and {key: mount[key] for key in mount.keys() - {"VolumeOptions"}} in added:
            host["Mounts"].remove(mount)


def _show_ports(container: Document) -> None:
    if not (moved := ports.moved_bindings(labels_of(container))):
        return
    if "Config" not in container:  # it is a row of a listing
        container["Ports"] = [shown for row in container.get("Ports") or () for shown in _shown_rows(row, moved)]
        return
    container["HostConfig"]["PortBindings"] = (container["HostConfig"].get("PortBindings") or {}) | moved
    if container["NetworkSettings"].get("Gateway"):
        # tox-docker would connect to this address of the machine, where the ports are those of the main folder.
        container["NetworkSettings"]["Gateway"] = ""
    current = container["NetworkSettings"].get("Ports") or {}
    for inner in (each for each in moved if current.get(each)):
        shown = ports.shown_bindings(moved[inner], int(current[inner][0]["HostPort"]))
        current[inner] = [{"HostIp": address, "HostPort": str(port)} for address, port in shown]


def _shown_rows(row: Document, moved: ports.Bindings) -> list[Document]:
    wanted = moved.get(f"{row['PrivatePort']}/{row['Type']}")
    if not wanted or not row.get("PublicPort"):
        return [row]
    shown = ports.shown_bindings(wanted, row["PublicPort"])
    return [row | {"IP": address, "PublicPort": port} for address, port in shown]
