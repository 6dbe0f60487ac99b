"""The window of counters against the plainest thing that is right: a set of all that were seen."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from appswitch.peer.header import window
from appswitch.peer.header.window import SIZE, Window, Windows

pytestmark = pytest.mark.security

STEPS = st.lists(st.integers(-50, 50) | st.integers(-2 * SIZE, 2 * SIZE) | st.integers(2**63, 2**64 - 1), max_size=60)


@given(STEPS)
@example([1, 1, 1, -1])
@example([SIZE, 1, 0, -SIZE])
@example([2**64 - 1, -SIZE, 1 - SIZE])
def test_each_counter_is_taken_once_and_never_when_too_old(steps):
    seen, top, windows = set(), 0, Window()
    for step in steps:
        counter = step if step > 2 * SIZE else min(max(0, top + step), 2**64 - 1)
        fresh = counter >= 1 and counter not in seen and counter > top - SIZE
        assert windows.add(counter) == fresh, (counter, top)
        if fresh:
            seen.add(counter)
            top = max(top, counter)


def test_the_window_size_is_exact():
    windows = Window()
    assert windows.add(SIZE + 1)
    assert windows.add(2)
    assert not windows.add(1)
    assert not windows.add(2)
    assert windows.add(SIZE + 2)
    assert not windows.add(2)
    assert windows.add(3)


def test_seen_counters_survive_in_shared_memory():
    """Also when its process was killed in the middle of a change: then a fresh counter may be refused."""
    memory = memoryview(bytearray(window.MEMORY_SIZE))
    before = Windows(memory)
    for counter in (1, 5, SIZE + 3):
        assert before.add(b"sender-1", counter)
    assert before.add(b"sender-2", 5)
    after = Windows(memory)
    for sender, counter in ((b"sender-1", 5), (b"sender-1", SIZE + 3), (b"sender-2", 5)):
        assert not after.add(sender, counter)
    assert after.add(b"sender-1", SIZE + 2)
    assert after.add(b"sender-2", 4)
    assert after.add(b"sender-3", 1)
    assert not Windows(memory).add(b"sender-3", 1)


def test_senders_are_told_apart_and_none_is_forgotten(monkeypatch):
    monkeypatch.setattr(window, "MAX_SENDERS", 3)
    windows = Windows()
    for sender in (b"a", b"b", b"c"):
        assert not windows.full
        assert windows.add(sender, 7)
    assert windows.full
    assert not windows.add(b"d", 1)
    assert not windows.add(b"a", 7)
    assert windows.add(b"a", 8)


class WindowsWithGaps(Windows):
    keeps_gaps = True


@given(st.lists(st.builds(lambda block, offset: block * SIZE + offset, st.integers(0, 5), st.integers(0, 130))))
def test_with_gaps_each_counter_is_taken_once_however_late(counters):
    seen = {0}
    windows = WindowsWithGaps()
    for counter in counters * 2:
        assert windows.add(b"a", counter) == (counter not in seen)
        seen.add(counter)


def test_forgotten_gaps_and_those_of_others_admit_nothing():
    memory = memoryview(bytearray(window.MEMORY_SIZE))
    windows = WindowsWithGaps(memory)
    assert all(windows.add(b"complete", counter) for counter in range(1, 2 * SIZE))
    assert windows.add(b"skipping", 2 * SIZE)
    assert not windows.add(b"complete", 100)
    assert windows.add(b"skipping", 100)
    assert not WindowsWithGaps(memory).add(b"skipping", 100)
    assert windows.add(b"skipping", 2**64 - 1)
    assert not windows.add(b"skipping", 101)
