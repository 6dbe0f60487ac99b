"""Queries beyond the limits wait in their program's queue."""

from collections import Counter, defaultdict

from appswitch.dns.admission import MAX_WAIT, FairQueue, units_of
from appswitch.linux.events.timers import Timers
from support.manual_clock import ManualClock

LIMIT = 128


class Jobs:
    """Submits jobs that run until `finish`."""

    def __init__(self):
        self.clock = ManualClock(Timers)
        self.admission = FairQueue(self.clock.timers, LIMIT, 8 * LIMIT)
        self.running = defaultdict(list)
        self.rejected = Counter()

    def submit(self, owner, count, units=1):
        for _ in range(count):
            self.admission.submit(owner, self.running[owner].append, lambda: self.rejected.update([owner]), units)

    def finish(self, owner):
        """End the owner's running jobs, and return their number."""
        count = len(self.running[owner])
        while self.running[owner]:
            self.running[owner].pop()()
        self.clock.advance(0.1)
        return count


def test_the_surplus_waits_and_runs_later():
    jobs = Jobs()
    jobs.submit("web", 500)
    rounds = [jobs.finish("web") for _ in range(10)]
    assert sum(rounds) == 500
    assert max(rounds) < LIMIT
    assert not jobs.rejected


def test_floods_are_bounded_and_leave_room_for_others():
    jobs = Jobs()
    for flooder in range(2):
        jobs.submit(flooder, 100 * LIMIT)
    jobs.submit("quiet", 20)
    assert jobs.rejected.total() > 191 * LIMIT
    assert jobs.finish("quiet") + jobs.finish("quiet") == 20


def test_long_queries_count_by_their_size():
    jobs = Jobs()
    jobs.submit("web", 100, units_of(bytes(60000)))
    assert jobs.rejected["web"] > 90


def test_a_query_that_has_waited_too_long_is_not_sent():
    jobs = Jobs()
    jobs.submit("web", 200)
    jobs.clock.advance(MAX_WAIT)
    assert jobs.finish("web") + jobs.rejected["web"] == 200
    jobs.submit("web", 1)
    assert jobs.finish("web") == 1


def test_the_share_of_an_ended_program_passes_to_the_others():
    jobs = Jobs()
    jobs.submit("ended", 500)
    jobs.submit("web", 80)
    assert len(jobs.running["web"]) < 80
    jobs.admission.forget("ended")
    jobs.clock.advance(0.1)
    assert len(jobs.running["web"]) == 80
