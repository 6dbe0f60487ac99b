"""Where programs are served that held a worker up: bounded, and nobody else's harm."""

from typing import Any

import pytest

from appswitch.switch.supervisor.workers.isolation import (
    MAX_FENCED,
    MAX_FENCED_PER_USER,
    MAX_STRIKES,
    STRIKE_WINDOW,
    Isolation,
    Strikes,
)

pytestmark = pytest.mark.security


def test_strikes_count_for_a_while() -> None:
    strikes = Strikes()
    for moment in range(MAX_STRIKES):
        assert not strikes.exceeded(1000, moment)
        strikes.add(1000, float(moment))
    assert strikes.exceeded(1000, float(MAX_STRIKES))
    assert not strikes.exceeded(1001, float(MAX_STRIKES))
    assert not strikes.exceeded(1000, STRIKE_WINDOW)
    strikes.add(1000, STRIKE_WINDOW)  # the first is too old to count, the others are not
    assert strikes.exceeded(1000, STRIKE_WINDOW)


class Entry:
    def __init__(self, uid: int) -> None:
        self.identity, self.attached, self.worker, self.pid, self.fenced = self, True, 0, 1, ""
        self.uid, self.label = uid, "x"


class Switch:
    """As much of one as Isolation asks for: two shared workers, and what it adds."""

    def __init__(self) -> None:
        self.workers: list[Any] = [self.Child(), self.Child()]
        self.entries: dict[int, Any] = {}
        self.isolation = Isolation(self.workers, lambda: self.workers.append(self.Child()), self, self)  # type: ignore

    class Child:
        role, alive = "worker", False

    def attached(self) -> list[Any]:
        return list(self.entries.values())

    def programs_of(self, worker: int) -> list[Any]:
        return [entry for entry in self.entries.values() if entry.worker == worker]

    def start(self, child: Any) -> None:
        child.alive = True

    def dismiss(self, child: Any) -> None:
        child.alive = False

    def strike(self, uid: int) -> int:
        """A program of the user holds a worker up; where it is served now."""
        number = len(self.entries) + 1
        self.entries[number] = Entry(uid)
        where = self.isolation.on_stall(self.workers[0], number, "test")
        assert where is not None
        self.entries[number].worker = where
        self.start(self.workers[where])
        return where


def test_each_gets_a_worker_of_its_own_up_to_a_bound() -> None:
    switch = Switch()
    assert [switch.strike(1000) for _ in range(MAX_FENCED_PER_USER)] == [2 + n for n in range(MAX_FENCED_PER_USER)]
    # What is more shares them, evenly.
    assert sorted(switch.strike(1000) for _ in range(MAX_FENCED_PER_USER)) == [
        2 + n for n in range(MAX_FENCED_PER_USER)
    ]
    # Others' have their own, until there are as many as there may be at all.
    places = [switch.strike(uid) for uid in range(1001, 1100)]
    assert len(switch.workers) == 2 + MAX_FENCED
    assert places[: MAX_FENCED - MAX_FENCED_PER_USER] == [2 + n for n in range(MAX_FENCED_PER_USER, MAX_FENCED)]


def test_a_worker_exits_with_its_last_program_and_its_slot_is_reused() -> None:
    switch = Switch()
    place = switch.strike(1000)
    child = switch.workers[place]
    assert switch.isolation.is_needed(child)
    entry = switch.entries.pop(1)
    switch.isolation.on_program_exit(entry)
    assert not child.alive
    assert not switch.isolation.is_needed(child)
    assert switch.isolation.is_needed(switch.workers[0])
    assert switch.strike(1001) == place


@pytest.mark.parametrize("attached", [True, False])
def test_a_stall_of_a_program_that_is_gone_is_ignored(attached: bool) -> None:
    switch = Switch()
    if attached:
        switch.entries[7] = Entry(1000)
        switch.entries[7].attached = False
    assert switch.isolation.on_stall(switch.workers[0], 7, "test") is None
    assert len(switch.workers) == 2
