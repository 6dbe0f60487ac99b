"""Determines which network of its engine (Docker, Podman) each address of a container is on. An unknown one is "".

An `Attachment` is one such address with the properties of its network. The network's name becomes a tag for policy.
"""

import hashlib
import re
import socket
import struct
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from appswitch.features.containers.engines import docker, podman, unknown_format
from appswitch.features.containers.engines.facts import Facts
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import links, netlink
from appswitch.linux.network import netlink_frames as frames
from appswitch.linux.network.netlink import (
    IFA_ADDRESS,
    IFA_LOCAL,
    RTM_GETADDR,
)
from appswitch.model.containers.container import Attachment
from appswitch.model.containers.engine_namespace import PODS

#: Network names that have a special meaning, and the only engine that may use each.
_RESERVED_NAMES = {"bridge": "docker", podman.DEFAULT_NETWORK: "podman", PODS: "cri"}
_IFADDRMSG = struct.Struct("=B3xi")


class BridgePort(NamedTuple):
    """How a container's network device is connected to the host."""

    kind: str = ""  # the device type, such as "veth"
    bridge: str = ""  # "" if there is none
    isolated: bool = False  # the flag of bridge(8)


def describe(facts: Facts, pid: int, attachments: Sequence[Attachment]) -> list[Attachment]:
    """Return the attachments with their networks filled in. This is called when the container with this pid starts.

    Raises Refusal if the container has addresses that the engine's files, as we have read them, do not account for.
    """
    if facts.engine == "cri" or not attachments:  # a Kubernetes pod's network spans all nodes
        return [each._replace(routed=True) for each in attachments]
    if facts.is_disconnected:
        cause = f"it has the address {attachments[0].address}, but its record lists no network"
        raise unknown_format.refusal(facts.engine, cause)
    if facts.engine == "docker":
        if not (networks := docker.networks(Path(facts.folder))):
            if facts.has_network:
                raise unknown_format.refusal("docker", "neither its API nor its database lists the networks")
            return list(attachments)
        # If no subnet matches, another tool (such as Nomad) has connected the container.
        subnets = [subnet for network in networks for subnet in network.subnets]
        if any(each.subnet.overlaps(subnet) for each in attachments for subnet in subnets):
            return [on_docker(each, networks) for each in attachments]
    try:
        ports = _bridge_ports(pid)
    except OSError:
        return list(attachments)
    known = {network.bridge: network for network in podman.networks()} if facts.engine == "podman" else {}
    return [on_bridge(each, ports.get(each.address, BridgePort()), known, facts.engine) for each in attachments]


def on_docker(attachment: Attachment, networks: Sequence[docker.DockerNetwork]) -> Attachment:
    """Fill in an attachment from the Docker network that has its subnet, unless that is ambiguous."""
    matches = [network for network in networks if attachment.subnet in network.subnets]
    if len(matches) != 1:
        return attachment._replace(internal=any(network.internal for network in matches))
    (network,) = matches
    name = tag_value(network.name, "docker")
    return Attachment(attachment.address, attachment.prefix, name, network.internal, network.isolated, network.routed)


def on_bridge(
    attachment: Attachment, port: BridgePort, known: Mapping[str, podman.PodmanNetwork], engine: str
) -> Attachment:
    """Fill in an attachment from its bridge, which names the network unless `known` maps it to one of Podman's."""
    if not port.bridge:
        return attachment._replace(routed=port.kind in ("macvlan", "ipvlan"))
    network = known.get(port.bridge, podman.PodmanNetwork(port.bridge, port.bridge))
    name = tag_value(network.name, engine if port.bridge in known else "")
    return attachment._replace(network=name, internal=network.internal, isolated=port.isolated)


def tag_value(name: str, engine: str) -> str:
    """Convert a network name to a valid tag value. Different names give different values."""
    if re.fullmatch(r"[\w.-]{1,100}", name, re.ASCII) and _RESERVED_NAMES.get(name, engine) == engine:
        return name
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()[:12]
    return f"{re.sub(r'[^A-Za-z0-9_.-]+', '-', name)[:50]}~{digest}"


def _bridge_ports(pid: int) -> dict[str, BridgePort]:
    """Return the bridge port of each address in the process's network namespace, by rtnetlink(7). Raises OSError."""
    with other_namespace.of_process(pid):
        inside, addresses = _links(), _addresses()
    outside = _links()
    by_address = {}
    for address, index in addresses.items():
        if (link := inside.get(index)) is None:
            continue
        by_address[address] = BridgePort(link.kind)
        peer = outside.get(link.peer)
        if link.kind == "veth" and peer and peer.peer == index:
            master = outside.get(peer.master)
            if master and master.kind == "bridge":
                by_address[address] = BridgePort(link.kind, master.name, peer.is_isolated)
    return by_address


def _links() -> dict[int, links.DeviceState]:
    """Return the devices of the current network namespace, by interface index."""
    return {device.ifindex: device for device in links.all_devices()}


def _addresses() -> dict[str, int]:
    """Return the interface index of each IP address in the current network namespace."""
    indexes = {}
    for body in netlink.query(RTM_GETADDR, frames.DUMP, bytes(_IFADDRMSG.size)):
        family, index = _IFADDRMSG.unpack_from(body)
        if family in (socket.AF_INET, socket.AF_INET6):
            fields = frames.attributes(body, _IFADDRMSG.size)
            indexes[socket.inet_ntop(family, fields.get(IFA_LOCAL) or fields[IFA_ADDRESS])] = index
    return indexes
