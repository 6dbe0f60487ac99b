"""Closes a container's TCP connections when its engine disconnects it from a network, as by `network disconnect`.

Its direct connections are also closed when it gets firewall rules, or its link goes down.

Under plain runc these connections would stop working. Ours bypass the engine's network, so they are closed explicitly.
An *engine namespace* is the network namespace that the engine made for the container.
"""

import logging
from collections.abc import Collection
from contextlib import closing

from appswitch.model.address import is_loopback
from appswitch.model.containers.engine_tags import isolation_reason
from appswitch.model.identity import Identity, vip_behind
from appswitch.switch.policy import cut_sockets
from appswitch.switch.queries.view import View
from appswitch.table import redirects
from appswitch.table.connections.ends import EGRESS, INGRESS, SocketRecord
from appswitch.table.store import Table

log = logging.getLogger("appswitch.supervisor")


def close_lost_connections(view: View, removed: Collection[bytes]) -> None:
    """Close the connections lost with the `removed` addresses. `view.entries` are the container's retagged programs."""
    programs = {entry.number: entry.identity for entry in view.entries}
    ends = [end for end in cut_sockets.recorded_ends(view) if end.program in programs]
    with closing(Table(view.run_dir.table, readonly=True)) as table:
        lost = {end.cookie for end in ends if _is_lost(table, programs[end.program], end, removed)}
    if count := cut_sockets.abort_all(view.entries, lost):
        log.info(
            "%s has left a network, lost its link, or has new firewall rules: %d connections were closed",
            view.entries[0].identity.label,
            count,
        )


def _is_lost(table: Table, own: Identity, end: SocketRecord, removed: Collection[bytes]) -> bool:
    """Return whether the connection used a removed address, or its two sides no longer share a network."""
    if end.kind in (EGRESS, INGRESS) or is_loopback(end.peer[0]) or end.peer[0] == end.local[0]:
        return False  # the engine's network carries it, or it stays inside the engine namespace
    if end.local[0] in removed:
        return True
    peer = vip_behind(redirects.server_address(table, own, end.peer[0]))
    peer_tags = [engine_namespace.tags for engine_namespace in table.engine_namespaces.under(peer)]
    if not peer_tags and table.names_of(peer) is None:
        return False  # an address on a network that the engine namespace is still attached to
    pairs = [(tags, own.tags) if end.server else (own.tags, tags) for tags in peer_tags or [()]]
    return all(isolation_reason(*pair) is not None for pair in pairs)
