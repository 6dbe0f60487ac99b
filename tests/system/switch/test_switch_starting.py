"""Whom a program waits for before its first line runs, and for how long."""

import time
from types import SimpleNamespace
from typing import Any, cast

import pytest

from appswitch.linux.events.timers import Timers
from appswitch.switch.supervisor.programs.starting import RELAY_TIMEOUT, StartingPrograms

ONE, TWO = cast(Any, "client one"), cast(Any, "client two")


class Desk:
    """Notes whose programs have begun."""

    def __init__(self) -> None:
        self.begun: list[Any] = []
        self.timers = Timers()
        self.beginnings = StartingPrograms(self.timers, cast(Any, SimpleNamespace(pid=99)), self.begun.append)


def test_a_program_starts_when_its_worker_and_relay_have_attached_it() -> None:
    desk = Desk()
    desk.beginnings.wait(1, ONE, shared=True)
    desk.beginnings.wait(2, TWO, shared=False)
    assert [desk.beginnings.awaits_relay(number) for number in (1, 2, 3)] == [True, False, False]
    desk.beginnings.on_attached(1, "worker")
    assert desk.begun == []
    desk.beginnings.on_attached(2, "worker")
    desk.beginnings.on_attached(1, "relay")
    assert desk.begun == [TWO, ONE]
    desk.beginnings.on_attached(1, "relay")  # by another, that was started later
    assert desk.begun == [TWO, ONE]
    assert desk.timers.next_timeout() is None


def test_a_relay_that_hangs_is_not_waited_for(caplog: pytest.LogCaptureFixture) -> None:
    desk = Desk()
    desk.beginnings.wait(1, ONE, shared=True)
    desk.beginnings.wait(2, TWO, shared=True)
    desk.beginnings.on_attached(1, "worker")
    moment, _ = desk.timers._timers[0]
    assert 0 < moment - time.monotonic() <= RELAY_TIMEOUT
    desk.timers.run_timers(moment - 0.001)
    assert desk.begun == []
    desk.timers.run_timers(moment + RELAY_TIMEOUT)
    assert desk.begun == [ONE]  # the other has no worker yet
    assert desk.timers.next_timeout() is None
    assert [record.getMessage()[:24] for record in caplog.records] == ["the relay (process 99) t"] * 2
    desk.beginnings.on_attached(2, "worker")
    assert desk.begun == [ONE, TWO]


def test_a_program_that_is_gone_is_not_waited_for() -> None:
    desk = Desk()
    desk.beginnings.wait(1, ONE, shared=True)
    assert desk.beginnings.forget(1) is ONE
    assert desk.timers.next_timeout() is None
    desk.beginnings.on_attached(1, "worker")
    desk.beginnings.on_attached(1, "relay")
    assert desk.begun == []
