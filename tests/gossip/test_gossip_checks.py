"""What is around a message: label, checksum, compression."""

import msgpack
import pytest

from appswitch.gossip.envelope import Envelope, add_crc
from appswitch.gossip.refused import Refused
from appswitch.gossip.seal import OVERHEAD, KeyRing

PLAIN = Envelope("", None, 1400)


def test_a_cluster_without_a_label_takes_no_packet_with_one() -> None:
    with pytest.raises(Refused, match="with a label"):
        PLAIN.unwrap(Envelope("other", None, 1400).wrap(b"\0ping"))


def test_a_checksum_is_added_when_asked_for() -> None:
    assert PLAIN.wrap(b"\0ping") == b"\0ping"
    assert PLAIN.wrap(b"\0ping", crc=True) == add_crc(b"\0ping")


def test_half_a_checksum_is_a_wrong_one() -> None:
    with pytest.raises(Refused, match="checksum"):
        PLAIN.unwrap(b"\x0c\0\0")


def test_an_unknown_compression_is_not_expanded() -> None:
    with pytest.raises(Refused, match="unknown compression"):
        PLAIN.unwrap(b"\x09" + msgpack.packb({"Algo": 1, "Buf": "x"}))


def test_what_is_shorter_than_a_seal_is_not_opened() -> None:
    keys = KeyRing([bytes(32)])
    for length in range(OVERHEAD):
        with pytest.raises(Refused, match="not a sealed box"):
            keys.open(keys.seal(b"", b"")[:length], b"")
