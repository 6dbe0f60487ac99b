"""Reads recorded IPv4 packets with the keys that a host has saved."""

import socket
import struct
from contextlib import suppress
from typing import NamedTuple

from appswitch.cluster import keys
from appswitch.cluster.gossip.envelope import Envelope
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import SealingKeys

#: WireGuard's messages begin with their type. The two of a handshake have an ephemeral public key at these offsets.
_WIREGUARD_KEY_OFFSETS = {b"\1\0\0\0": 8, b"\2\0\0\0": 12}
_WIREGUARD_TYPES = (*_WIREGUARD_KEY_OFFSETS, b"\3\0\0\0", b"\4\0\0\0")
_KEY_SIZE = 32
#: The numbers of RFC 8446.
_HANDSHAKE_RECORD, _SERVER_HELLO, _SESSION_ID_OFFSET, _KEY_SHARE = b"\x16\3\3", b"\2", 43, 51


class Recording(NamedTuple):
    """The payloads of UDP and of TCP, each without retransmissions."""

    datagrams: set[bytes]
    segments: set[bytes]

    @classmethod
    def of(cls, packets):
        recording = cls(set(), set())
        for packet in packets:
            if packet[0] >> 4 != 4:
                continue
            body = packet[4 * (packet[0] & 15) :]
            if packet[9] == socket.IPPROTO_UDP:
                recording.datagrams.add(body[8:])
            elif packet[9] == socket.IPPROTO_TCP:
                recording.segments.add(body[4 * (body[12] >> 4) :])
        return recording

    def decrypt(self, label, gossip_keys):
        """Return the messages of all datagrams that one of these keys opens."""
        envelope = Envelope(label, SealingKeys(gossip_keys), packet=1400)
        messages = []
        for datagram in self.datagrams:
            with suppress(Rejected):
                messages += envelope.unwrap(datagram)
        return messages

    def gossip(self, saved):
        """Return the gossip that the keys of a saved membership decrypt."""
        return self.decrypt(saved.label, [keys.derive(secret, keys.GOSSIP) for secret in saved.ring.secrets])

    def datagrams_outside_wireguard(self):
        return [datagram for datagram in self.datagrams if not datagram.startswith(_WIREGUARD_TYPES)]

    def wireguard_keys(self):
        """Return the public key that each message of a handshake contributes to its session."""
        return [
            datagram[offset : offset + _KEY_SIZE]
            for datagram in self.datagrams
            if (offset := _WIREGUARD_KEY_OFFSETS.get(datagram[:4]))
        ]

    def tls_keys(self):
        """Return the server's key share in each TLS handshake, or None for a handshake that has none."""
        hellos = {
            segment[: 5 + int.from_bytes(segment[3:5])]
            for segment in self.segments
            if segment.startswith(_HANDSHAKE_RECORD) and segment[5:6] == _SERVER_HELLO
        }
        return [_key_share(hello) for hello in hellos]


def _key_share(hello):
    # The session's ID is followed by the cipher suite, the compression method and the length of the extensions.
    offset = _SESSION_ID_OFFSET + 1 + hello[_SESSION_ID_OFFSET] + 5
    while offset < len(hello):
        kind, size = struct.unpack_from("!HH", hello, offset)
        offset += 4
        if kind == _KEY_SHARE:
            return hello[offset + 4 : offset + size]  # after the group and the length
        offset += size
    return None
