"""Collects the gossip core's output: wraps messages into datagrams, and piggybacks queued broadcasts on them.

A *burst* sends urgent broadcasts to several members at once, without waiting for the next gossip interval.
"""

from appswitch.cluster.gossip.broadcasts import Broadcasts, transmit_limit
from appswitch.cluster.gossip.effect import Effect, SendDatagram
from appswitch.cluster.gossip.envelope import COMPOUND_HEADER, COMPOUND_PART, MAX_PARTS, Envelope, make_compound
from appswitch.cluster.gossip.settings import Address, NodeSettings

#: The datagrams that one burst sends to each member. The rest waits, so that receive buffers do not overflow.
_BURST_PACKETS = 16


class Outbox:
    """Holds the broadcast queue, and the effects until `take` returns them."""

    def __init__(self, envelope: Envelope, settings: NodeSettings) -> None:
        self.envelope = envelope
        self.broadcasts = Broadcasts(settings.limits.queue, settings.limits.queue_octets)
        self.effects: list[Effect] = []
        #: The number of live members, which determines how often a broadcast is sent.
        self.members = 1
        #: Whether a burst is pending. Broadcasts then go out with it to several members, and are not piggybacked.
        self.is_burst_pending = False
        self._retransmit_mult = settings.timings.retransmit_mult
        self._space = envelope.capacity - COMPOUND_HEADER  # for the messages of one datagram
        #: The maximum size of a single message, in bytes.
        self.max_message = self._space - COMPOUND_PART

    def take(self) -> list[Effect]:
        """Return the accumulated effects in order, and clear them."""
        effects, self.effects = self.effects, []
        return effects

    def post(self, message: bytes, to: Address, versions: bytes = b"") -> None:
        """Send a message with as many broadcasts as fit. `versions` are the receiver's protocol versions, if known."""
        messages = [message]
        if len(self.broadcasts) and not self.is_burst_pending:
            messages += self._take_broadcasts(self.max_message - len(message), MAX_PARTS - 1)
        self.post_together(messages, to, versions)

    def post_together(self, messages: list[bytes], to: Address, versions: bytes = b"") -> None:
        """Send exactly these messages in one datagram, without any broadcasts."""
        crc = len(versions) > 1 and versions[1] >= 5  # the receiver's highest protocol version; 5 added checksums
        self.effects.append(SendDatagram(self.envelope.wrap(make_compound(messages), crc=crc), to))

    def gossip(self, to: Address, versions: bytes) -> None:
        """Send one datagram of queued broadcasts, if there are any."""
        if messages := self._take_broadcasts(self._space, MAX_PARTS):
            self.post_together(messages, to, versions)

    def burst(self, targets: list[Address]) -> bool:
        """Send the new broadcasts to all targets. Return whether some are left for another burst."""
        for _ in range(_BURST_PACKETS):
            messages = self._take_broadcasts(self._space, MAX_PARTS, fresh=True)
            if not messages:
                return False
            for to in targets:
                self.post_together(messages, to)
        return self.broadcasts.has_fresh

    def _take_broadcasts(self, space: int, max_messages: int, *, fresh: bool = False) -> list[bytes]:
        limit = transmit_limit(self._retransmit_mult, self.members)
        return self.broadcasts.take(space, COMPOUND_PART, limit, max_messages, fresh=fresh)
