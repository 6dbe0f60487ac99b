"""Finds out whether a network namespace of a container has firewall rules: of nftables, or of either iptables."""

import socket

from appswitch.linux.firewall import nftables, xtables
from appswitch.linux.isolation import other_namespace
from appswitch.model.containers.container import DOCKER_DNS

#: Docker's own rules lead queries to its DNS server. They are in, or jump to, these chains and tables.
_DOCKER_NAMES = (b"DOCKER_OUTPUT\0", b"DOCKER_POSTROUTING\0", b"docker-dns\0")
_DOCKER_ADDRESS = socket.inet_aton(DOCKER_DNS)


def has_rules(namespace: int) -> bool:
    """Return whether this socket's namespace has firewall rules other than Docker's own. Raises OSError."""
    with other_namespace.of_socket(namespace):
        return _has_rules()


def has_rules_at(path: str) -> bool:
    """Like `has_rules`, for the file of a namespace."""
    with other_namespace.of_file(path):
        return _has_rules()


def _has_rules() -> bool:
    return nftables.has_rules(_DOCKER_NAMES) or any(
        table.name != "nat" or _DOCKER_ADDRESS not in (rule[:4], rule[4:8])  # the source and the destination
        for table in xtables.tables()
        for rule in table.rules()
    )
