"""The dialer's failover, without sockets or a real clock."""

import math
import time
from dataclasses import replace
from errno import ECONNREFUSED, ECONNRESET, EHOSTUNREACH, EMFILE, ETIMEDOUT

import pytest

from appswitch.model.routing.balance import endpoint
from appswitch.model.service import PeerEndpoint
from appswitch.peer.dialer import CONNECT_TIMEOUT, Dialer, State
from appswitch.peer.header import egress
from appswitch.peer.hosts import Hosts

READY, PENDING, INELIGIBLE = 0, None, -1
ROWS = [
    replace(egress.row(PeerEndpoint((f"host{n}", 1), b""), bytes(16), 80), instance=n, host=f"h{n}") for n in range(3)
]


class Scripted(Dialer):
    """`answers` has what each candidate does just now: one of the three constants, or an errno."""

    def __init__(self, *answers, hosts=None, last_timeout=math.inf, rows=ROWS):
        self.hosts, self.now = hosts or Hosts(), time.monotonic() + 3600
        super().__init__(self.hosts, rows[: len(answers)], last_timeout, lambda: self.now)
        self.answers, self.outcomes, self.aborted = list(answers), [], []
        self.recorder = lambda row, code: self.outcomes.append((row.instance, code))

    def after(self, seconds):
        self.now += seconds
        return self.poll(), self.row.instance

    def _is_eligible(self, row):
        return self.answers[row.instance] != INELIGIBLE

    def _is_ready(self):
        if answer := self.answers[self.row.instance]:
            raise OSError(answer, "scripted")
        return answer == READY

    _open = _is_ready

    def _abort(self, error):
        self.aborted.append(self.row.instance)


@pytest.mark.parametrize(
    ("answers", "state", "outcomes"),
    [
        ([], State.FAILED, []),
        ([READY, READY], State.CONNECTED, [(0, 0)]),
        ([PENDING, READY], State.CONNECTING, []),
        ([ECONNREFUSED, INELIGIBLE, READY], State.CONNECTED, [(0, ECONNREFUSED), (2, 0)]),
        ([ECONNREFUSED, EHOSTUNREACH], State.FAILED, [(0, ECONNREFUSED), (1, EHOSTUNREACH)]),
    ],
)
def test_each_outcome_is_recorded_once(answers, state, outcomes):
    dialer = Scripted(*answers)
    assert [dialer.state, dialer.next(), dialer.poll()] == [State.IDLE, state, state]
    assert dialer.outcomes == outcomes
    assert dialer.aborted == [number for number, code in outcomes if code]


@pytest.mark.parametrize("before", [PENDING, READY])
def test_a_later_error_fails_over_and_the_last_error_counts(before):
    dialer = Scripted(before, EHOSTUNREACH)
    dialer.next()
    dialer.answers[0] = ECONNRESET
    assert (dialer.poll(), dialer.code) == (State.FAILED, EHOSTUNREACH)


def test_the_timeout_covers_one_lost_syn_and_the_last_candidate_has_its_own():
    dialer = Scripted(PENDING, PENDING, last_timeout=10)
    dialer.next()
    assert dialer.after(1.1) == (State.CONNECTING, 0)
    assert dialer.after(1) == dialer.after(9) == (State.CONNECTING, 1)
    assert dialer.after(2) == (State.FAILED, 1)
    assert dialer.outcomes == [(0, ETIMEDOUT), (1, ETIMEDOUT)]


def test_an_answer_that_is_noticed_late_is_no_timeout():
    dialer = Scripted(PENDING, READY)
    dialer.next()
    dialer.answers[0] = READY
    assert dialer.after(60) == (State.CONNECTED, 0)


def test_an_extension_applies_to_one_candidate():
    dialer = Scripted(PENDING, PENDING, READY)
    dialer.next()
    dialer.extend(100)
    assert dialer.after(50) == (State.CONNECTING, 0)
    dialer.answers[0] = ECONNRESET
    dialer.poll()
    assert dialer.after(CONNECT_TIMEOUT) == (State.CONNECTED, 2)


@pytest.mark.parametrize(
    ("answer", "host", "avoided"),
    [(PENDING, "h", {"host0"}), (ECONNREFUSED, "h", {endpoint(ROWS[0])}), (EMFILE, "h", set()), (PENDING, "", set())],
)
def test_a_failed_remote_instance_is_avoided_until_it_answers(answer, host, avoided):
    dialer = Scripted(answer, READY, rows=[replace(row, host=host) for row in ROWS])
    dialer.next()
    dialer.after(CONNECT_TIMEOUT)
    assert set(dialer.hosts.silent()) == avoided
    Scripted(READY, hosts=dialer.hosts).next()
    assert not dialer.hosts.silent()
