"""Determines which of the engine's networks each address of a container is on. An unknown network is named "".

An `Attachment` is one such address with the properties of its network. The network's name becomes a tag for policy.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from appswitch.container import bridges, docker_networks, podman
from appswitch.container.facts import Facts
from appswitch.model.containers.container import Attachment
from appswitch.model.containers.sandbox import PODS

#: Network names that have a special meaning, and the only engine that may use each.
_RESERVED_NAMES = {"bridge": "docker", podman.DEFAULT_NETWORK: "podman", PODS: "cri"}


def describe(facts: Facts, pid: int, attachments: Sequence[Attachment]) -> list[Attachment]:
    """Return the attachments with their networks filled in. This is called when the container with this pid starts."""
    if facts.engine == "cri" or not attachments:
        return [each._replace(routed=True) for each in attachments]
    if facts.engine == "docker":
        networks = docker_networks.read(Path(facts.folder))
        if not networks:
            return list(attachments)
        # If no subnet matches, another tool (such as Nomad) has connected the container.
        if any(
            each.subnet.overlaps(subnet) for each in attachments for network in networks for subnet in network.subnets
        ):
            return [on_docker(each, networks) for each in attachments]
    try:
        ports = bridges.ports(pid)
    except OSError:
        return list(attachments)
    known = {network.bridge: network for network in podman.networks()} if facts.engine == "podman" else {}
    return [on_bridge(each, ports.get(each.address, bridges.BridgePort()), known, facts.engine) for each in attachments]


def on_docker(attachment: Attachment, networks: Sequence[docker_networks.DockerNetwork]) -> Attachment:
    """Fill in an attachment from the Docker network that has its subnet, unless that is ambiguous."""
    matches = [network for network in networks if attachment.subnet in network.subnets]
    if len(matches) != 1:
        return attachment._replace(internal=any(network.internal for network in matches))
    (network,) = matches
    name = _tag_value(network.name, "docker")
    return Attachment(attachment.address, attachment.prefix, name, network.internal, network.isolated, network.routed)


def on_bridge(
    attachment: Attachment, port: bridges.BridgePort, known: Mapping[str, podman.PodmanNetwork], engine: str
) -> Attachment:
    """Fill in an attachment from its bridge. `known` maps bridges to Podman's networks; others get the bridge's
    name.
    """
    if not port.bridge:
        return attachment._replace(routed=port.kind in ("macvlan", "ipvlan"))
    network = known.get(port.bridge, podman.PodmanNetwork(port.bridge, port.bridge))
    name = _tag_value(network.name, engine if port.bridge in known else "")
    return attachment._replace(network=name, internal=network.internal, isolated=port.isolated)


def _tag_value(name: str, engine: str) -> str:
    """Convert a network name to a valid tag value. Different names give different values."""
    if re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII) and _RESERVED_NAMES.get(name, engine) == engine:
        return name
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:12]
    return f"{re.sub(r'[^A-Za-z0-9_.-]+', '-', name)[:50]}~{digest}"
