"""Datagrams between hosts: what was sent comes out, and nothing else gets in."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram, DatagramCounters, encode, verify
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.refused import HeaderRefused, MalformedHeader, Replayed, Stale, Unauthenticated
from appswitch.peer.header.window import Windows
from unit.header.datagrams import GOOD, LIFE, RING

pytestmark = pytest.mark.security

addresses = st.binary(min_size=16, max_size=16)
ports = st.integers(0, 65535)


@given(
    st.builds(
        GOOD._replace,
        kind=st.integers(0, datagram.DENIED),
        traffic_class=st.integers(0, 255),
        counter=st.integers(1, 2**64 - 1),
        instance=st.integers(0, 2**64 - 1),
        source=addresses,
        destination=addresses,
        source_port=ports,
        port=ports,
        payload=st.binary(max_size=2000),
    )
)
def test_a_datagram_round_trips(sent: Datagram) -> None:
    assert verify(encode(sent, RING), RING, LIFE, Windows()) == sent


@given(st.data())
def test_a_datagram_with_one_changed_bit_is_refused(data: st.DataObject) -> None:
    made = bytearray(encode(GOOD, RING))
    bit = data.draw(st.integers(0, 8 * len(made) - 1))
    made[bit // 8] ^= 1 << bit % 8
    with pytest.raises((Unauthenticated, MalformedHeader)):
        verify(bytes(made), RING, LIFE, Windows())


@given(st.integers(0, 400))
def test_a_truncated_datagram_is_refused(length: int) -> None:
    made = encode(GOOD, RING)
    with pytest.raises((Unauthenticated, MalformedHeader)):
        verify(made[: min(length, len(made) - 1)], RING, LIFE, Windows())


@given(st.binary(max_size=300))
def test_arbitrary_input_is_refused_with_a_specific_error(data: bytes) -> None:
    with pytest.raises(HeaderRefused):
        verify(data, RING, LIFE, Windows())


def test_replayed_stale_and_wrongly_keyed_datagrams_are_refused() -> None:
    windows = Windows()
    made = encode(GOOD, RING)
    verify(made, RING, LIFE, windows)
    with pytest.raises(Replayed):
        verify(made, RING, LIFE, windows)
    with pytest.raises(Stale):
        verify(made, RING, b"another!", Windows())
    with pytest.raises(Unauthenticated):
        verify(made, KeyRing([b"?" * 32]), LIFE, Windows())
    # A key that is being changed: read with any.
    assert verify(made, KeyRing([b"n" * 32, b"k" * 32]), LIFE, Windows()) == GOOD


def test_each_incarnation_has_its_own_counter() -> None:
    sender = DatagramCounters(lambda count: b"r" * count)
    assert [sender.next(b"one"), sender.next(b"one"), sender.next(b"two"), sender.next(b"one")] == [1, 2, 1, 3]
