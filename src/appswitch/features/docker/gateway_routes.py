"""Decides where `host-gateway` leads a copy's containers. This module does no I/O.

In the main copy it is the gateway of the container's network, at which the runner adds the parts' ports to the
machine's. That would lead a separate copy to the main folder's containers, because the engine publishes their ports at
every address of the machine. So a separate copy has an address of its own on the network, which a *doorway* holds
(`doorway.py`).
"""

import hashlib
import ipaddress
from collections.abc import Collection
from typing import NamedTuple

from appswitch.features.docker.names import GATEWAY_LABEL, labels_of
from appswitch.features.docker.settings import Document

DEFAULT_BRIDGE = "bridge"
_DOORWAY = "doorway"


class GatewayRoute(NamedTuple):
    """The address that stands in for `host-gateway` on a network, which is given by its ID or as DEFAULT_BRIDGE."""

    network: str
    address: str
    has_doorway: bool = False

    @classmethod
    def of(cls, container: Document) -> GatewayRoute | None:
        words = labels_of(container).get(GATEWAY_LABEL, "").split()
        return cls(words[0], words[1], _DOORWAY in words) if len(words) > 1 else None

    @property
    def label(self) -> str:
        """The value of GATEWAY_LABEL."""
        return f"{self.network} {self.address} {_DOORWAY if self.has_doorway else ''}".rstrip()


def reference_of(network: Document) -> str:
    """Return how a route names a network. The default bridge gets a new ID whenever the engine starts."""
    return DEFAULT_BRIDGE if network["Name"] == DEFAULT_BRIDGE else str(network["Id"])


def gateway_of(network: Document) -> str:
    """Return the engine's IPv4 address on a bridge network, or "" if it has none."""
    if not (config := _ipv4_config(network)):
        return ""
    first = ipaddress.ip_network(config.get("IPRange") or config["Subnet"], strict=False)[1]
    return str(config.get("Gateway") or first).partition("/")[0]


def doorway_address(network: Document, owner: str, taken: Collection[str]) -> str:
    """Return a copy's address on a bridge network, or "" if all are `taken`.

    The engine reserves no address on the default bridge, but it assigns them from the lowest. So this one is in the
    last quarter of the subnet. On that bridge, which all copies share, each begins its search elsewhere.
    """
    subnet = ipaddress.ip_network(_ipv4_config(network)["Subnet"], strict=False)
    count = subnet.num_addresses // 4
    start = int.from_bytes(hashlib.sha256(owner.encode()).digest()) if network["Name"] == DEFAULT_BRIDGE else 0
    candidates = (str(subnet[-2 - (start + step) % count]) for step in range(count))
    return next((each for each in candidates if each not in taken and each != gateway_of(network)), "")


def container_at(network: Document, address: str) -> str:
    """Return the ID of the container that has an IPv4 address on an inspected network, or ""."""
    endpoints = (network.get("Containers") or {}).items()
    return next((key for key, endpoint in endpoints if endpoint["IPv4Address"].partition("/")[0] == address), "")


def _ipv4_config(network: Document) -> Document:
    configs = (network["IPAM"].get("Config") or ()) if network["Driver"] == "bridge" else ()
    return next((config for config in configs if "." in config.get("Subnet", "")), {})
