"""Recovers a datagram that another host has sent back, because the socket that it was meant for is closed.

The port may be open elsewhere by now, as after a restart of its server, so the datagram is routed again. It travels as
the payload of the error NOBODY, after one marker byte.
"""

from dataclasses import dataclass

from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import FourTuple, Packet
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import Hop, Key
from appswitch.util.limits.bounded_dict import BoundedDict

_MARKER = b"\1"
#: Seconds for which further datagrams of a conversation may come back after its flow was dropped.
_LIFETIME = 2.0
#: The conversations whose datagrams another host can return. Beyond this, the oldest gets no second attempt.
_MAX_CONVERSATIONS = 1024
#: How often in a row a conversation is routed again. This ends a loop with a host whose answers contradict each other.
MAX_ROUNDS = 256


def error_payload(refused: Datagram) -> bytes:
    """Return the payload of the NOBODY for a datagram. It is empty if that does not fit into one packet."""
    payload = _MARKER + refused.payload
    return payload if datagram.HEADER_SIZE + len(payload) <= datagram.MAX_SIZE else b""


@dataclass(slots=True)
class _Conversation:
    sender: RelayProgram
    sent: FourTuple
    expires_at: float
    rounds: int


class ReturnedDatagrams:
    def __init__(self) -> None:
        self._recent = BoundedDict[Key, _Conversation](_MAX_CONVERSATIONS)

    def recover(self, error: Datagram, key: Key, hop: Hop | None, now: float) -> tuple[RelayProgram, Packet] | None:
        """Return the sender and the packet to route again, if any. `hop` is that of replies with this `key`."""
        if error.kind != datagram.NOBODY or not error.payload.startswith(_MARKER):
            return None
        known = self._recent.pop(key, None)
        if known is not None and known.expires_at <= now:
            known = None
        if hop is not None and hop.rewrite is not None:
            known = _Conversation(hop.to, hop.rewrite.reversed(), now + _LIFETIME, known.rounds + 1 if known else 1)
        if known is None or known.rounds > MAX_ROUNDS:
            return None
        self._recent[key] = known
        raw = packets.udp(*known.sent, error.payload[len(_MARKER) :], error.traffic_class)
        if raw is None or (packet := packets.parse(raw)) is None:
            return None
        packet.was_refused = True
        return known.sender, packet
