"""Replaces the fixed subnets of a separate copy's networks, because the engine gives each to one network. No I/O."""

import hashlib
import ipaddress
import json
from contextlib import suppress

from appswitch.features.docker.names import SUBNETS_LABEL, labels_of
from appswitch.features.docker.settings import Document

#: The drivers whose networks exist only in Docker. The subnet of any other is that of a real network.
VIRTUAL_DRIVERS = ("", "bridge", "overlay")
_VERSION_LABEL = "com.docker.compose.version"


def replaced(subnets: list[str], real_name: str) -> list[Document]:
    """Return the `IPAM.Config` that stands in for fixed subnets.

    The engine chooses one for IPv4. Before Docker 27 it has none for IPv6, so that one derives from the network's name.
    """
    if not any(":" in subnet for subnet in subnets):
        return []
    address = b"\xfd" + hashlib.sha256(real_name.encode()).digest()[:7] + bytes(8)
    return [{"Subnet": f"{ipaddress.IPv6Address(address)}/64"}]


def is_replaced(network: Document) -> bool:
    return SUBNETS_LABEL in labels_of(network)


def show(network: Document) -> None:
    """Give a network of Compose 1 the subnets that it has asked for, because that version refuses any others.

    Later versions compare a label, and all other clients need the true addresses.
    """
    labels = labels_of(network)
    if is_replaced(network) and labels.get(_VERSION_LABEL, "").startswith("1."):
        with suppress(ValueError):
            network["IPAM"]["Config"] = json.loads(labels[SUBNETS_LABEL])
