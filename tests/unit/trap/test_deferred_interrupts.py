"""The tracer does not stop a thread that has been woken from a timed call, but still waits for a processor."""

from types import SimpleNamespace

import pytest

from appswitch.linux.process.procfs import BlockedSyscall, RunTimes
from appswitch.trap.tracer import interrupts

TID = 1


@pytest.fixture
def watched(monkeypatch):
    """Return a fake thread in a timed call. Its `look` runs the next timer, and returns whether it was stopped."""
    thread = SimpleNamespace(call=BlockedSyscall(0, (), waits=1), runs=5)
    due, stopped = [], []
    monkeypatch.setattr(interrupts.procfs, "blocked_syscall", lambda _: thread.call)
    monkeypatch.setattr(interrupts.procfs, "run_times", lambda _: thread.runs and RunTimes(0, 0, thread.runs))
    monkeypatch.setattr(interrupts, "_timeout_of", lambda *_: 1.0)
    monkeypatch.setattr(interrupts, "_age_of", lambda _: 10.0)
    monkeypatch.setattr(interrupts, "interrupt", stopped.append)
    timers = SimpleNamespace(now=lambda: 0.0, call_later=lambda _, callback: due.append(callback))
    interrupts.DeferredInterrupts(timers).request(TID)

    def look():
        due.pop()()
        return stopped == [TID]

    thread.look = look
    return thread


@pytest.mark.parametrize("next_call", [None, BlockedSyscall(0, (), waits=2)], ids=["computes", "waits_again"])
def test_a_woken_thread_is_stopped_only_after_it_has_run(watched, next_call):
    watched.call = None
    assert not watched.look()
    assert not watched.look()
    watched.call, watched.runs = next_call, 6
    assert watched.look()


def test_a_thread_that_has_exited_is_not_watched_any_longer(watched):
    watched.call = watched.runs = None
    assert watched.look()
