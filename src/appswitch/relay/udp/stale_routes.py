"""Notices that an open conversation must be routed again, because what its route depended on has changed."""

from dataclasses import dataclass
from functools import partial

from appswitch.model.policy.party import Party
from appswitch.model.routing.balance import must_leave
from appswitch.model.routing.results import Reach
from appswitch.model.service import UDP
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets.packets import FourTuple, Packet, table_form
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.affinity import Affinity
from appswitch.relay.udp.conntrack import Hop
from appswitch.relay.udp.receivers import Receivers
from appswitch.table.routes import Routes
from appswitch.table.store import Table


@dataclass(eq=False)
class StaleRoutes:
    _table: Table
    _routes: Routes
    _receivers: Receivers
    _remote: RemoteConversations
    _affinity: Affinity

    def is_current(self, program: RelayProgram, packet: Packet, key: bytes, hop: Hop) -> bool:
        """Return False if the conversation must be routed again: its instance is gone, restarted or failing."""
        to = hop.to
        flow = hop.flow
        if isinstance(to, RemotePeer) and not self._remote.is_current(to):
            return False
        if flow.is_superseded is not None and isinstance(to, RelayProgram) and flow.is_superseded():
            return False
        if flow.within_vip:  # an application reaches its own instances whatever their health
            return not hop.has_lost_receiver()
        is_outside = flow.parties and isinstance(server := flow.parties.server, Party) and server.outside
        is_failing = isinstance(to, RelayProgram | RemotePeer) and to.failing
        if not (is_outside or is_failing) or flow.checked_version == (version := self._table.version()):
            return True
        flow.checked_version = version
        if is_outside:
            return self._is_still_outside(program, packet)
        return not self._has_better_instance(program, packet.four_tuple, key)

    def _is_still_outside(self, program: RelayProgram, packet: Packet) -> bool:
        """Return whether the destination has not been claimed or reserved since the conversation began."""
        if self._receivers.has_named_receiver(program, packet.four_tuple):
            return False
        address = table_form(packet.destination)
        is_claimed = self._table.is_claimed_for(address, program.caller.identity.uid)
        return not is_claimed and self._table.reservations.at(address) is None

    def _has_better_instance(self, program: RelayProgram, sent: FourTuple, key: bytes) -> bool:
        """Return whether another instance can take over from one that fails its health check."""
        caller = program.caller
        pinned = self._affinity.pinned(program, key)
        to = self._receivers.destination(program, sent)
        if pinned is None or to.vip == caller.identity.vip:
            return False
        rows, known = self._receivers.instances(program, sent.port, to, self._receivers.local(program, sent, to))
        decision = self._routes.decide(
            caller, self._routes.lookup(caller, to.address, sent.port, UDP, rows, known=known)
        )
        others = decision.instances if isinstance(decision, Reach) else ()
        return any(must_leave(row, others) for row in rows if pinned.owns(row))

    def watch_second_choice(self, program: RelayProgram, sent: FourTuple, hop: Hop, host: str, server: int) -> None:
        """If a conversation's server stands in for the instance that its address names, let that one take it over."""
        to = self._receivers.destination(program, sent)
        if to.redirect is not None and not to.names(host, server):
            hop.flow.is_superseded = partial(self._receivers.has_named_receiver, program, sent)
            if isinstance(hop.to, RemotePeer):
                hop.to.is_superseded = hop.flow.is_superseded
