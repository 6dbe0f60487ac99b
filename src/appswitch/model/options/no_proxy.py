"""Reads `no_proxy`, the variable that names the destinations which are reached without the proxy.

It has no standard. As in curl, a name includes all names below it, and `*` means everything. As in Go, an entry may
have a port. The normalized form is that of an allow list, or `ALL`.
"""

import ipaddress
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache

from appswitch.model import domains
from appswitch.model.options import allow_list
from appswitch.model.options.allow_list import AllowEntry, AllowList

ALL = "*"
MAX_ENTRIES = 1024
#: As a port, this matches only the entries that have none.
EVERY_PORT = 0


def normalize(text: str) -> str:
    """Return the normalized form. Invalid entries are skipped, as other readers of the variable do."""
    words = [word.strip("\"'") for word in text.replace(",", " ").replace(";", " ").split()]
    if ALL in words:
        return ALL
    entries = allow_list.merge(entry for word in words[:MAX_ENTRIES] for entry in _entries(word))
    return " ".join(map(str, entries))


def _entries(word: str) -> Iterator[AllowEntry]:
    with suppress(ValueError):
        entry = allow_list.parse_entry(_without_host_bits(word).removeprefix(domains.WILDCARD).removeprefix("."))
        yield entry
        if not entry.is_network:
            yield entry._replace(target=domains.WILDCARD + entry.target)


def _without_host_bits(word: str) -> str:
    """Read 192.0.2.1/24 as its whole range, as curl does. An allow list refuses that form. Raises ValueError."""
    target, ports = allow_list.split_ports(word)
    if "/" not in target:
        return word
    network = ipaddress.ip_network(target, strict=False)
    return str(network) if ports is None else f"{network}:{ports}"


def has_name(normalized: str, name: str, port: int) -> bool:
    return normalized == ALL or bool(_matcher(normalized).match_name(name, port))


def has_address(normalized: str, address: bytes, port: int) -> bool:
    return normalized == ALL or _matcher(normalized).has_address(address, port)


@lru_cache(maxsize=16)
def _matcher(normalized: str) -> AllowList:
    return AllowList(normalized)
