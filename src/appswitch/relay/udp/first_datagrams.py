"""Begins a conversation for a datagram that matches none.

Usually `routing.py` routes it. The exceptions are datagrams that continue something: one behind others that wait for
another host's answer, one of a conversation from before a restart, and a server's reply from a new port.
"""

from dataclasses import dataclass

from appswitch.model.address import is_link_local
from appswitch.relay.other_hosts.remote_conversations import RemoteConversations
from appswitch.relay.packets.packets import Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.reopening import Reopening
from appswitch.relay.recovery.resumption import SavedFlows
from appswitch.relay.udp.affinity import Affinity, PinnedInstance
from appswitch.relay.udp.conntrack import FlowTable, Hop
from appswitch.relay.udp.local import LocalConversations
from appswitch.relay.udp.receivers import Receivers
from appswitch.relay.udp.recording import ConversationRecorder
from appswitch.relay.udp.route_cache import RouteCache
from appswitch.relay.udp.routing import FirstDatagram, Routing
from appswitch.relay.udp.unlisted_receivers import UnlistedReceivers


@dataclass(eq=False)
class FirstDatagrams:
    _routing: Routing
    _route_cache: RouteCache
    _receivers: Receivers
    _unlisted: UnlistedReceivers
    _flows: FlowTable
    _local: LocalConversations
    _remote: RemoteConversations
    _recorder: ConversationRecorder
    _affinity: Affinity
    _saved: SavedFlows
    _reopening: Reopening

    def begin(
        self, program: RelayProgram, packet: Packet, key: bytes, now: float, names: tuple[str, ...] = ()
    ) -> Hop | None:
        """Return the datagram's new hop, or None if it was refused or dropped, or waits for another host's answer.

        `names` are the DNS names that allowed the conversation before a restart.
        """
        if self._unlisted.queue_if_pending(program, key, packet):
            return None
        if self._affinity.has_idle_pins():  # only these can match a datagram that has no conversation
            hop = self._begin_with_pins(program, packet, key, now, names)
        else:
            hop = self._begin(program, packet, key, now, names, None)
        if hop is not None:
            self._saved.save_begun(program, key, hop)
        return hop

    def _begin(
        self,
        program: RelayProgram,
        packet: Packet,
        key: bytes,
        now: float,
        names: tuple[str, ...],
        pinned: PinnedInstance | None,
    ) -> Hop | None:
        self._recorder.begin()
        self._route_cache.refresh()
        to = self._receivers.destination(program, packet.four_tuple)
        is_shared = not (pinned or names or packet.was_refused or to.redirect)
        first = FirstDatagram(program, packet, key, now, to, pinned, names, is_shared)
        earlier = None if pinned or packet.was_refused else self._flows.find_any_port(program.id, key)
        if earlier is None or to.redirect is not None or program.keeps(packet.four_tuple):
            return self._routing.route(first)
        return self._begin_reply(first, earlier)

    def _begin_reply(self, first: FirstDatagram, earlier: Hop) -> Hop | None:
        """Begin what may be a server's reply from a new port, as in TFTP. `earlier` is the hop of its old port."""
        program = first.program
        sent = first.packet.four_tuple
        if isinstance(earlier.to, RelayProgram):
            delivered = (earlier.rewrite or sent)._replace(source_port=sent.source_port)
            if earlier.flow.at_engine_address or earlier.to.has_socket_for(*delivered):
                return self._local.begin_reply(program, sent, earlier, first.now)
        elif is_link_local(first.to.vip):
            return self._remote.open_flow(program, sent, earlier.to, first.now)
        # Ask the peer's host first, so that the datagram goes to the same host as before.
        elif self._unlisted.ask(program, first.packet, first.to, earlier.to.epoch):
            return None
        return self._routing.route(first)

    def _begin_with_pins(
        self, program: RelayProgram, packet: Packet, key: bytes, now: float, names: tuple[str, ...]
    ) -> Hop | None:
        """Begin a conversation that may have existed before, so that it keeps its instance."""
        pinned = self._affinity.pinned(program, key)
        if pinned is None:
            if (hop := self._reopening.reopen_for_client(program, packet.four_tuple, now)) is not None:
                return hop
        elif self._reopening.is_awaited(pinned):
            return None
        return self._begin(program, packet, key, now, names, pinned)
