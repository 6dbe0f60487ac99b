"""Queries beyond the limits wait in their program's queue."""

import struct
from collections import Counter, defaultdict

import dnslib
import pytest

from appswitch.dns.admission import BUSY_ZONE, MAX_WAIT, FairQueue, units_of, zones_of
from appswitch.linux.events.timers import Timers
from support.manual_clock import ManualClock

LIMIT = 128


def query_for(name):
    """Return a query for an address, as dnslib packs it. dnslib would take seconds for the thousands of names here."""
    labels = b"".join(bytes([len(label)]) + label for label in name.encode().split(b"."))
    return struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1)


class Jobs:
    """Submits jobs that run until `finish`."""

    def __init__(self, limit=LIMIT):
        self.clock = ManualClock(Timers)
        self.admission = FairQueue(self.clock.timers, limit, 8 * limit)
        self.running = defaultdict(list)
        self.rejected = Counter()

    def submit(self, owner, count, units=1):
        for _ in range(count):
            self.admission.submit(owner, self.running[owner].append, lambda: self.rejected.update([owner]), units)

    def look_up(self, label, names):
        """Submit one program's queries. They run and are rejected under `label`."""
        for name in names:
            zones = zones_of(query_for(name))
            self.admission.submit("web", self.running[label].append, lambda: self.rejected.update([label]), 1, zones)

    def finish(self, owner):
        """End the owner's running jobs, and return their number."""
        count = len(self.running[owner])
        while self.running[owner]:
            self.running[owner].pop()()
        self.clock.advance(0.1)
        return count


def test_the_queries_of_these_tests_are_those_of_dnslib():
    assert query_for("1.Corp.example")[2:] == dnslib.DNSRecord.question("1.Corp.example").pack()[2:]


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


@pytest.mark.parametrize(
    ("dead", "healthy"),
    [
        ("{}.dead.example", "{}.good.example"),
        ("{}.dead.corp.example", "{}.corp.example"),
        ("{}.dead.co.uk", "{}.good.co.uk"),
        ("1.{}.0.10.IN-ADDR.arpa", "{}.example"),
    ],
)
def test_a_dead_zone_delays_none_of_its_programs_other_queries(dead, healthy):
    jobs = Jobs(1024)
    jobs.look_up("dead", map(dead.format, range(3000)))
    jobs.look_up("healthy", map(healthy.format, range(3 * BUSY_ZONE)))  # more than fit, or than make a zone busy
    assert sum(jobs.finish("healthy") for _ in range(10)) == 3 * BUSY_ZONE

    jobs.look_up("dead", map(dead.format, range(5000)))
    assert jobs.rejected["dead"]
    jobs.look_up("healthy", [healthy.format(0)])
    assert len(jobs.running["healthy"]) == 1


def test_nothing_is_remembered_of_finished_and_forgotten_jobs():
    jobs = Jobs()
    jobs.look_up("all", (f"{number}.zone{number % 3}.corp.example" for number in range(500)))
    assert sum(jobs.finish("all") for _ in range(20)) == 500
    assert not jobs.admission._loads
    jobs.look_up("all", (f"{number}.example" for number in range(500)))
    jobs.admission.forget("web")
    jobs.finish("all")
    assert (jobs.admission._loads, jobs.admission.is_empty()) == ({}, True)
