"""Which of its engine's networks each address of a container is on. An unknown network has the name ""."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from appswitch.container import bridges, docker_networks, podman
from appswitch.container.facts import Facts
from appswitch.model.containers.container import Attachment
from appswitch.model.containers.sandbox import PODS

#: Names with a meaning of their own, and the engine that may use each.
_RESERVED = {"bridge": "docker", podman.DEFAULT_NETWORK: "podman", PODS: "cri"}


def describe(facts: Facts, pid: int, found: Sequence[Attachment]) -> list[Attachment]:
    """Add what the engine knows to the addresses in its namespace. Called when the container with this pid starts."""
    if facts.engine == "cri" or not found:
        return [each._replace(routed=True) for each in found]
    if facts.engine == "docker":
        networks = docker_networks.read(Path(facts.folder))
        if not networks:
            return list(found)
        # Otherwise someone else has connected it, as Nomad does.
        if any(each.subnet.overlaps(subnet) for each in found for network in networks for subnet in network.subnets):
            return [on_docker(each, networks) for each in found]
    try:
        ports = bridges.ports(pid)
    except OSError:
        return list(found)
    known = {network.bridge: network for network in podman.networks()} if facts.engine == "podman" else {}
    return [on_bridge(each, ports.get(each.address, bridges.Port()), known, facts.engine) for each in found]


def on_docker(attachment: Attachment, networks: Sequence[docker_networks.Network]) -> Attachment:
    matches = [network for network in networks if attachment.subnet in network.subnets]
    if len(matches) != 1:
        return attachment._replace(internal=any(network.internal for network in matches))
    (network,) = matches
    name = _tag_value(network.name, "docker")
    return Attachment(attachment.address, attachment.prefix, name, network.internal, network.isolated, network.routed)


def on_bridge(
    attachment: Attachment, port: bridges.Port, known: Mapping[str, podman.Network], engine: str
) -> Attachment:
    """`known`: Podman's networks by their bridges. Any other network is named after its bridge."""
    if not port.bridge:
        return attachment._replace(routed=port.kind in ("macvlan", "ipvlan"))
    network = known.get(port.bridge, podman.Network(port.bridge, port.bridge))
    name = _tag_value(network.name, engine if port.bridge in known else "")
    return attachment._replace(network=name, internal=network.internal, isolated=port.isolated)


def _tag_value(name: str, engine: str) -> str:
    """Different names give different values."""
    if re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII) and _RESERVED.get(name, engine) == engine:
        return name
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:12]
    return f"{re.sub(r'[^A-Za-z0-9_.-]+', '-', name)[:50]}~{digest}"
