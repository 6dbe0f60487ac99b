"""A call that waits ends once, whatever ends it, and leaves nothing behind."""

import errno
import os
from types import SimpleNamespace

import pytest

from appswitch.linux.libc import closing_fd
from appswitch.table.telemetry.counters import Counters
from appswitch.trap.answering.waiting_calls import PendingCalls, current_program, unanswered
from appswitch.trap.events import NOBODY, Events

ENDS = {
    "answer": (lambda scene: scene.waiting.answer(), [0]),
    "resume": (lambda scene: scene.waiting.resume(lambda: scene.said.append(unanswered(scene.file))), [{7: 1}]),
    "deadline": (lambda scene: scene.events.wait(), [errno.EAGAIN]),
    "signal": (lambda scene: (scene.made.clear(), scene.waiting.resume(pytest.fail)), []),
    "the thread's next wait": (lambda scene: scene.pending.park(scene.program, scene.waiting.call).cancel(), []),
    "the program's end": (lambda scene: scene.pending.forget_program(scene.program), []),
}


@pytest.mark.parametrize("how", ENDS)
def test_a_waiting_call_ends_exactly_once(tmp_path, request, how):
    said, made, file = [], {1}, str(tmp_path / "pending")
    generator = SimpleNamespace(valid=lambda call: call.id in made, mark_waiting=lambda _: None)
    program = SimpleNamespace(
        number=1,
        generator=generator,
        waits_killably=False,
        reply=lambda _: said.append(0),
        answer=lambda _, code: said.append(code),
    )
    events, awake, ready = Events(Counters(str(tmp_path / "counters"))), os.eventfd(1), os.eventfd(1)
    request.addfinalizer(lambda: (os.close(awake), os.close(ready)))
    events.watch(awake, lambda _: None)
    pending = PendingCalls(file, events)
    waiting = pending.park(program, SimpleNamespace(id=1, tid=7))
    waiting.until(0, errno.ETIMEDOUT)
    waiting.until(0, errno.EAGAIN)
    waiting.watch(ready, pytest.fail)
    waiting.at_end(lambda: said.append("cleaned up"))
    assert unanswered(file) == {7: 1}
    end, heard = ENDS[how]
    end(SimpleNamespace(**locals()))
    assert len(events.wait()) == 1
    assert not waiting.answer()
    assert said == ["cleaned up", *heard]
    assert waiting.cancelled == (not heard)
    assert unanswered(file) == pending.by_thread == {}


def test_slots_are_added_as_calls_need_them(tmp_path):
    file = str(tmp_path / "pending")
    pending = PendingCalls(file, Events(Counters(str(tmp_path / "counters"))))
    assert len(pending._free) < 4096, "an idle worker holds no list of all slots"
    program = SimpleNamespace(number=1, waits_killably=False, generator=SimpleNamespace(mark_waiting=lambda _: None))
    for tid in range(1, 66_000):
        pending.park(program, SimpleNamespace(id=tid, tid=tid))
    assert unanswered(file).keys() == set(range(1, 65_536))


@pytest.mark.security
def test_timers_watches_and_resumed_calls_have_an_owner(tmp_path):
    file, owners = str(tmp_path / "pending"), {}
    events = Events(Counters(str(tmp_path / "counters")))
    pending = PendingCalls(file, events)
    generator = SimpleNamespace(valid=lambda _: True, mark_waiting=lambda _: None)
    server = SimpleNamespace(number=2, waits_killably=False, generator=generator)
    waiting = pending.park(server, SimpleNamespace(id=1, tid=8))

    def note(work):
        return lambda *_: owners.update({work: current_program(file)})

    with closing_fd(os.eventfd(1)) as ready:
        pending.begin(7, 1)
        events.call_later(0, note("timer"))
        events.call_later(0, lambda: events.call_later(0, note("timer of a timer")))
        events.call_later(0, events.owned_by(NOBODY, note("shared timer")))
        events.watch(ready, note("watch"))
        waiting.resume(note("another program's call"))
        assert pending.is_handling(7)
        pending.end()
        events.wait()
        events.wait()
    assert owners == {"timer": 1, "timer of a timer": 1, "shared timer": 0, "watch": 1, "another program's call": 2}
    assert current_program(file) == 0
