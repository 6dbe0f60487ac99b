"""The edges of envelopes, messages and probes."""

import msgpack
import pytest

from appswitch.gossip import serf, wire
from appswitch.gossip.broadcasts import Broadcasts
from appswitch.gossip.envelope import Envelope, add_crc
from appswitch.gossip.refused import Rejected
from appswitch.gossip.seal import OVERHEAD, SealingKeys
from appswitch.gossip.settings import LAN
from unit.gossip.alone import Alone

PLAIN = Envelope("", None, 1400)


def test_a_cluster_without_a_label_takes_no_packet_with_one() -> None:
    with pytest.raises(Rejected, match="with a label"):
        PLAIN.unwrap(Envelope("other", None, 1400).wrap(b"\0ping"))


def test_a_checksum_is_added_when_asked_for() -> None:
    assert PLAIN.wrap(b"\0ping") == b"\0ping"
    assert PLAIN.wrap(b"\0ping", crc=True) == add_crc(b"\0ping")


def test_half_a_checksum_is_a_wrong_one() -> None:
    with pytest.raises(Rejected, match="checksum"):
        PLAIN.unwrap(b"\x0c\0\0")


def test_an_unknown_compression_is_not_expanded() -> None:
    with pytest.raises(Rejected, match="unknown compression"):
        PLAIN.unwrap(b"\x09" + msgpack.packb({"Algo": 1, "Buf": "x"}))


def test_a_packet_shorter_than_the_seal_is_not_decrypted() -> None:
    keys = SealingKeys([bytes(32)])
    for length in range(OVERHEAD):
        with pytest.raises(Rejected, match="not an encrypted message"):
            keys.open(keys.seal(b"", b"")[:length], b"")


def test_a_message_of_full_capacity_fills_the_packet() -> None:
    for envelope in (PLAIN, Envelope("label", SealingKeys([bytes(32)]), 1400)):
        assert len(envelope.wrap(bytes(envelope.capacity), crc=True)) == 1400


def test_a_boolean_is_not_accepted_as_a_number() -> None:
    with pytest.raises(Rejected, match="neither true nor false"):
        wire.Fields({b"Nack": 1}).flag(b"Nack")


def test_half_a_message_is_not_relayed() -> None:
    with pytest.raises(Rejected, match="nothing to be relayed: "):
        serf._parse_relay(b"\x81")


def test_a_cleared_queue_holds_nothing() -> None:
    queue = Broadcasts(9, 99)
    queue.add(b"news", "b")
    queue.clear()
    assert (len(queue), queue.octets, queue.holds("b"), queue.has_fresh) == (0, 0, False, False)


@pytest.mark.parametrize(("version", "streams"), [(2, 0), (3, 1)])
def test_a_probe_begins_after_a_while_and_tries_tcp_from_version_3_on(version: int, streams: int) -> None:
    alone = Alone(1, versions=bytes([1, version, 2, 1, 1, 1]))
    began, _ = alone.begin()
    assert 0 < began <= LAN.probe_interval
    alone.run(began + LAN.probe_timeout + 0.001)
    assert len(alone.streams) == streams
