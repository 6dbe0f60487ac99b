"""Finds which part of an application is at the other end of each connection, for the connection listings.

A *part* is one program of an application file, such as `shop/api`. All parts of an application share one virtual IP, so
the peer's address alone does not identify it. An *end* is a row of `connections`: one side of a connection.
"""

from __future__ import annotations

from collections import defaultdict
from functools import cache

from appswitch.model import app_tags
from appswitch.model.address import pack
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.switch.queries.view import Row, View
from appswitch.table.store import Table


def with_peer_parts(view: View, table: Table, ends: list[Row]) -> list[Row]:
    """Add `peer_part`: the part with the opposite end if that is local, else the port's only listener, else None."""
    identities = {entry.number: entry.identity for entry in view.entries}

    @cache
    def server_at(program: int, endpoint: str) -> tuple[bytes, int]:
        """Return the virtual IP and port that `endpoint` means to this program."""
        address, _, port = endpoint.rpartition(":")
        return vip_and_destination(identities[program], pack(address.strip("[]")))[0], int(port)

    @cache
    def listener_labels(vip: bytes, port: int) -> set[str | None]:
        return {row.label for row in table.lookup(vip, port)[0]}

    def connection_key(end: Row) -> tuple[tuple[bytes, int], str]:
        """Return a key that both ends share. It uses the virtual IP, because each application has its own loopback."""
        client, server = (end["peer"], end["local"]) if end["side"] == "server" else (end["local"], end["peer"])
        return server_at(end["program"], server), client

    owners: defaultdict[tuple[object, bool], set[str | None]] = defaultdict(set)
    for end in ends:
        owners[connection_key(end), end["side"] == "client"].add(app_tags.row_label(end))

    def peer_part(end: Row) -> str | None:
        key, is_client = connection_key(end), end["side"] == "client"
        labels = owners.get((key, not is_client)) or (listener_labels(*key[0]) if is_client else set())
        label = next(iter(labels)) if len(labels) == 1 else None
        return label if label and app_tags.split(label)[1] else None

    return [end | {"peer_part": peer_part(end)} for end in ends]
