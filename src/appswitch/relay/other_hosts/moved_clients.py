"""Sends replies to the new address of a client's host.

Each datagram of a client also tells that address, but a client that only receives a stream sends none.
"""

from collections.abc import Iterable

from appswitch.peer.header.datagram import ANSWER
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.table.store import Table


class MovedClients:
    def __init__(self, table: Table) -> None:
        self._table = table
        self._addresses = table.relay_addresses()

    def follow(self, peers: Iterable[object]) -> None:
        """Update the remote clients among `peers` whose relay has moved since the last call."""
        if self._table.trust.authority() is not None:
            return  # tunnel addresses never change, and no member may attract replies by naming another's epoch
        current = self._table.relay_addresses()
        moved = dict(current.items() - self._addresses.items())
        self._addresses = current
        for peer in peers if moved else ():
            if isinstance(peer, RemotePeer) and peer.kind == ANSWER and peer.epoch in moved:
                peer.address = moved[peer.epoch]
