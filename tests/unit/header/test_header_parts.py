"""Datagrams in two parts: whole again in whatever order they come, and never anything that nobody sent."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.linux.events.timers import Timers
from appswitch.model.identity import MAX_TAGS_SIZE
from appswitch.peer.header import datagram, parts
from appswitch.peer.header.connection import tags_text
from appswitch.peer.header.datagram import FIRST, HEADER_SIZE, MAX_SIZE, NOBODY, REST, Datagram, encode, verify
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.parts import MAX_WAITING, TIMEOUT, PartReassembler
from appswitch.peer.header.refused import MalformedHeader
from appswitch.peer.header.window import Windows
from support.manual_clock import ManualClock

pytestmark = pytest.mark.security

RING, LIFE = KeyRing([b"k" * 32]), b"the life"
LONGEST_TAGS = tuple((letter, letter * (MAX_TAGS_SIZE // 4 - 3)) for letter in "abcd")


def made(counter: int, payload: bytes, sender: bytes = b"a sender", **changes: object) -> Datagram:
    good = Datagram(
        *(datagram.DATA, 0x10, LIFE, sender, counter, 7 << 24, bytes(16), b"\xff" * 16, 1000, 53000),
        *((("group", "1"),), payload),
    )
    return good._replace(**changes)  # type: ignore[arg-type]


def split(whole: Datagram, rest_counter: int) -> list[Datagram]:
    halves = parts.split(whole.kind, HEADER_SIZE, whole.payload, 0, MAX_SIZE)
    return [
        whole._replace(kind=whole.kind | flag, payload=half, counter=counter)
        for (flag, half), counter in zip(halves, (whole.counter, rest_counter), strict=True)
    ]


class Joining(PartReassembler):
    """Counts what is lost."""

    def __init__(self) -> None:
        self.clock = ManualClock(Timers)
        super().__init__(self.clock.timers, self._count)
        self.lost = 0

    def _count(self) -> None:
        self.lost += 1


@given(st.data())
def test_parts_are_reassembled_in_any_order_only_when_both_arrive(data: st.DataObject) -> None:
    payloads = data.draw(st.lists(st.binary(max_size=50), max_size=20))
    kinds = st.sampled_from((datagram.DATA, datagram.ANSWER))
    whole = [made(2 * n + 1, payload, kind=data.draw(kinds)) for n, payload in enumerate(payloads)]
    pieces = [part for each in whole for part in split(each, each.counter + 1)]
    gone = data.draw(st.sets(st.integers(0, max(0, len(pieces) - 1)))) if pieces else set()
    left = data.draw(st.permutations([part for n, part in enumerate(pieces) if n not in gone]))
    joining = Joining()
    came = [found for part in left if (found := joining.join(part)) is not None]
    both = [each for n, each in enumerate(whole) if not {2 * n, 2 * n + 1} & gone]
    assert sorted(came) == sorted(both)
    joining.clock.advance(TIMEOUT)
    assert joining.lost == len(left) - 2 * len(both)
    assert joining.clock.timers.next_timeout() is None


@given(
    st.lists(st.tuples(st.sampled_from((FIRST, REST)), st.integers(1, 12), st.sampled_from((b"one", b"two")))),
    st.lists(st.floats(0, 1), min_size=1),
)
def test_any_sequence_of_parts_is_joined_or_expires(pieces: list[tuple[int, int, bytes]], steps: list[float]) -> None:
    joining, joined = Joining(), 0
    for n, (kind, counter, sender) in enumerate(pieces):
        joining.clock.advance(steps[n % len(steps)])
        found = joining.join(made(counter, b"x", sender, kind=kind, port=counter // 3))
        if found is not None:
            joined += 1
            assert (found.kind, found.payload) == (datagram.DATA, b"xx")
    joining.clock.advance(TIMEOUT)
    assert joining.clock.timers.next_timeout() is None
    assert 2 * joined + joining.lost <= len(pieces)


def test_pending_parts_are_limited_in_number_and_age() -> None:
    joining = Joining()
    for n in range(MAX_WAITING + 5):
        assert joining.join(split(made(2 * n + 1, b"abcd"), 2 * n + 2)[0]) is None
    assert joining.lost == 5
    assert joining.join(split(made(1, b"abcd"), 2)[1]) is None
    latest = 2 * (MAX_WAITING + 4) + 1
    assert joining.join(split(made(latest, b"abcd"), latest + 1)[1]) == made(latest, b"abcd")
    joining.clock.advance(TIMEOUT)
    assert joining.join(split(made(latest - 2, b"abcd"), latest - 1)[1]) is None


def is_split(whole: Datagram, limit: int = MAX_SIZE) -> bool:
    return len(parts.split(whole.kind, len(datagram.encode_header(whole, RING)), whole.payload, limit, limit)) == 2


def test_a_datagram_is_split_only_if_that_avoids_fragments() -> None:
    room = 1472 - HEADER_SIZE
    sizes = [size for size in range(3000) if is_split(made(1, bytes(size), tags=()), 1472)]
    assert sizes == list(range(room + 1, 2 * room + 1))
    assert not is_split(made(1, bytes(1472))._replace(kind=NOBODY), 1472)  # no host accepts an error in parts


@pytest.mark.parametrize("tags", [(), LONGEST_TAGS])
def test_only_oversized_datagrams_are_split_and_each_part_fits(tags: tuple[tuple[str, str], ...]) -> None:
    most = MAX_SIZE - HEADER_SIZE - len(tags_text(tags))
    largest = made(1, bytes(most), tags=tags)
    assert not is_split(largest)
    assert len(encode(largest, RING)) == MAX_SIZE
    longest = made(1, bytes(65527), tags=tags)
    assert is_split(made(1, bytes(most + 1), tags=tags))
    assert is_split(longest)
    windows, joining = Windows(), Joining()
    first, rest = (encode(part, RING) for part in split(longest, 2))
    assert max(len(first), len(rest)) < MAX_SIZE
    assert joining.join(verify(rest, RING, LIFE, windows)) is None
    assert joining.join(verify(first, RING, LIFE, windows)) == longest


@pytest.mark.parametrize("kind", [datagram.ASK | FIRST, datagram.TELL | REST, datagram.DATA | FIRST | REST, 6])
def test_nothing_else_has_parts(kind: int) -> None:
    with pytest.raises(MalformedHeader):
        verify(encode(made(1, b"", kind=kind), RING), RING, LIFE, Windows())


def test_a_version_without_parts_refuses_them() -> None:
    """Version 1 as it was took kinds up to TELL, and called all others malformed."""
    assert all(part.kind > datagram.TELL for part in split(made(1, b"abcd"), 2))
