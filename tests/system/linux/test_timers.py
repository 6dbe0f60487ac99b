"""The timers of all event loops."""

import math
from contextlib import closing
from functools import partial

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer, Timers


def test_timers_fire_in_order_and_can_cancel_each_other():
    timers, fired = Timers(), []
    ids = {deadline: timers.call_at(deadline, partial(fired.append, deadline)) for deadline in (4, 2, 3, 1)}
    timers.call_at(1, partial(timers.cancel, ids[2]))
    timers.run_timers(3)
    assert fired == [1, 3]


def test_cancelled_timers_cause_no_wakeup_and_do_not_pile_up():
    timers = Timers()
    first = timers.call_at(0, print)
    for _ in range(3000):
        timers.cancel(timers.call_at(1, print))
    assert len(timers._timers) < 1100
    timers.cancel(first)
    assert timers.next_timeout() is None


def test_restarting_replaces_the_deadline():
    timers, fired = Timers(), []
    timer = Timer(timers, lambda: fired.append(timer.pending))
    timer.start(0)
    timer.start(1e12)
    assert timer.pending
    assert 1000 < timers.next_timeout() < 2**31 / 1000
    timers.run_timers(math.inf)
    assert fired == [False]


def test_a_timer_that_restarts_itself_fires_once_per_turn():
    with closing(EventLoop()) as loop:
        fired = []
        timer = Timer(loop, lambda: fired.append(timer.start(0)))
        timer.start(0.001)
        loop.turn()
        assert len(fired) == 1
