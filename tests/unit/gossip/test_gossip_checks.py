"""The edges of envelopes, messages and probes."""

import msgpack
import pytest

from appswitch.cluster.gossip import digest, serf, wire
from appswitch.cluster.gossip.broadcasts import Broadcasts
from appswitch.cluster.gossip.effect import UserMessage
from appswitch.cluster.gossip.envelope import Envelope, add_crc
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import OVERHEAD, SealingKeys
from appswitch.cluster.gossip.settings import LAN
from unit.gossip.alone import NEW, Alone
from unit.gossip.simulator import PORT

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
    assert (len(queue), queue.octets, queue.has("b"), queue.has_fresh) == (0, 0, False, False)


@pytest.mark.parametrize(("version", "streams"), [(2, 0), (3, 1)])
def test_a_probe_begins_after_a_while_and_tries_tcp_from_version_3_on(version: int, streams: int) -> None:
    alone = Alone(1, versions=bytes([1, version, 2, 1, 1, 1]))
    began, _ = alone.begin()
    assert 0 < began <= LAN.probe_interval
    alone.run(began + LAN.probe_timeout + 0.001)
    assert len(alone.streams) == streams


def test_a_field_that_is_no_list_is_not_iterated() -> None:
    with pytest.raises(Rejected, match="Filters is not a list"):
        wire.Fields({b"Filters": 1}).list(b"Filters")


def test_a_member_with_too_few_versions_is_refused() -> None:
    with pytest.raises(Rejected, match="not six octets"):
        wire.decode(wire.encode(wire.Alive(1, "peer", bytes(4), PORT, b"", NEW[:5])))


def test_an_error_message_is_malformed_in_a_datagram() -> None:
    alone = Alone(1)
    alone.hear(wire.ErrorMessage("no"), 0)
    assert alone.counts["gossip_malformed"] == 1


def test_user_data_may_come_in_a_stream() -> None:
    assert Alone(0).core.serve(wire.UserData(b"news"), 0.0) == (None, [UserMessage(b"news")])


@pytest.mark.parametrize(
    ("answer", "reason"), [(wire.ErrorMessage("busy"), "it answered: busy"), (wire.Ack(0), "something else")]
)
def test_only_its_own_ack_answers_a_probe_over_tcp(answer: wire.Message, reason: str) -> None:
    alone = Alone(1)
    began, _ = alone.begin()
    alone.run(began + LAN.probe_timeout + 0.001)
    with pytest.raises(Rejected, match=reason):
        alone.core.stream_done(alone.streams[0].id, answer, alone.now)


def test_a_member_with_our_name_is_refuted_once_in_each_interval() -> None:
    alone = Alone(1)
    for incarnation in (100, 200):
        alone.hear(wire.Alive(incarnation, "me", bytes([10, 0, 9, 9]), PORT, b"", NEW), 0)
    alone.run(LAN.probe_interval / 2)
    assert {alive.incarnation for *_, alive in alone.of(wire.Alive)} == {101}
    assert alone.counts["gossip_conflict"] == 1


def test_a_peer_cannot_prolong_a_comparison_beyond_the_trees_depth() -> None:
    tree = digest.Tree(bytes(digest.SALT_SIZE), [])
    comparison = digest.Comparison(tree)
    one_child_differs = (b"other", *[tree.digest("")] * 15)
    for _ in range(digest.DEPTH):
        comparison.on_answer([one_child_differs])
    with pytest.raises(Rejected, match="does not end"):
        comparison.on_answer([one_child_differs])
