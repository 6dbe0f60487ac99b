"""Replaces the fixed subnets of a separate copy's networks, because the engine gives each to one network. No I/O.

Clients see the true subnets. Compose compares only a label with its file, so it does not create the network again.
"""

import hashlib
import ipaddress
import secrets
from collections.abc import Mapping

from appswitch.features.docker.names import SUBNETS_LABEL, Names, labels_of
from appswitch.features.docker.settings import Document

#: The drivers whose networks exist only in Docker. The subnet of any other is that of a real network.
VIRTUAL_DRIVERS = ("", "bridge", "overlay")


def replaced(subnets: list[str], real_name: str) -> list[Document]:
    """Return the `IPAM.Config` that stands in for fixed subnets.

    The engine chooses one for IPv4. Before Docker 27 it has none for IPv6, so that one derives from the network's name.
    """
    if not any(":" in subnet for subnet in subnets):
        return []
    address = b"\xfd" + hashlib.sha256(real_name.encode()).digest()[:7] + bytes(8)
    return [{"Subnet": f"{ipaddress.IPv6Address(address)}/64"}]


def placeholders(labels: Mapping[str, str], names: Names) -> list[Document]:
    """Return the networks that hold a new network's fixed IPv4 subnets while the engine chooses their replacement.

    It could otherwise choose one of them, and the main folder's network would then fail.
    """
    return [
        {
            "Name": names.real_in_dns(f"placeholder-{secrets.token_hex(4)}"),
            "IPAM": {"Config": [{"Subnet": subnet}]},
            "Labels": names.real_labels(None),
        }
        for subnet in labels.get(SUBNETS_LABEL, "").split()
        if ":" not in subnet
    ]


def is_replaced(network: Document) -> bool:
    return SUBNETS_LABEL in labels_of(network)
