"""Connections that wait for space in an accept queue get it in the order of their arrival."""

from functools import partial

from appswitch.linux.events.timers import Timers
from appswitch.peer.backlog_waiters import BATCH, RETRY_INTERVAL, BacklogWaiters

COOKIE = 7


class FullQueue:
    def __init__(self):
        self.now, self.space, self.served, self.attempts = 0.0, 0, [], 0
        self.timers = Timers(lambda: self.now)
        self.waiters = BacklogWaiters(self.timers)

    def connect(self, client):
        self.attempts += 1
        if self.space:
            self.space -= 1
            self.served.append(client)
        else:
            self.waiters.wait(COOKIE, partial(self.connect, client))

    def advance(self, seconds):
        self.now += seconds
        self.timers.run_timers(self.now)

    def wake(self, space):
        self.space += space
        self.waiters.wake_one(COOKIE)
        self.advance(0)


def test_a_failed_retry_keeps_its_position():
    """Otherwise a client may never reach the front of a line that takes longer than the retry interval."""
    queue = FullQueue()
    for client in range(40):
        queue.connect(client)
        queue.advance(RETRY_INTERVAL / 6.5)
        queue.wake(space=int(client >= 20))
    assert queue.served == list(range(20))


def test_a_waiter_has_one_timer_and_leaves_nothing_behind():
    queue = FullQueue()
    queue.connect("only")
    for _ in range(5):
        queue.wake(space=0)
    queue.attempts = 0
    queue.advance(RETRY_INTERVAL)
    assert queue.attempts == 1
    queue.wake(space=1)
    assert (queue.served, bool(queue.waiters), queue.timers.next_timeout()) == (["only"], False, None)


def long_line():
    queue = FullQueue()
    for client in range(20 * BATCH):
        queue.connect(client)
    queue.attempts = 0
    return queue


def test_a_long_line_is_retried_in_batches_and_empties_without_wake_ups():
    queue = long_line()
    queue.advance(RETRY_INTERVAL)
    assert queue.attempts == 1 + BATCH
    queue.space = 20 * BATCH
    for _ in range(20):
        queue.advance(queue.timers.next_timeout())
    assert queue.served == list(range(20 * BATCH))


def test_a_waiter_that_has_given_up_is_found_behind_those_that_stay():
    queue = long_line()
    queue.waiters.wait(COOKIE, lambda: queue.served.append("gone"))
    for _ in range(20):
        queue.advance(RETRY_INTERVAL)
    assert queue.served == ["gone"]
