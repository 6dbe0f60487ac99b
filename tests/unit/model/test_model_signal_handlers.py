"""When a signal tracer looks at a traced process, and what `inspect` says about it."""

import signal
from itertools import accumulate

import pytest

from appswitch.model.serving import signal_handlers

CHILD, ALARM, PROFILE = (1 << each - 1 for each in (signal.SIGCHLD, signal.SIGALRM, signal.SIGPROF))


def test_a_fork_is_probed_twice_in_its_first_seconds_and_reviewed_for_good() -> None:
    intervals = [signal_handlers.review_interval(reviews) for reviews in range(10_000)]
    probes = [
        age
        for reviews, age in enumerate(accumulate(intervals), 1)
        if signal_handlers.is_probe_due(CHILD, None if reviews == 1 else CHILD, reviews, is_fork=True)
    ]
    assert probes == [0.25, 3.75]
    assert max(intervals) == 4


def test_any_other_process_is_probed_only_when_it_handles_other_signals() -> None:
    assert not any(signal_handlers.is_probe_due(CHILD, CHILD, reviews, is_fork=False) for reviews in range(20))
    assert signal_handlers.is_probe_due(ALARM, CHILD | ALARM, 9, is_fork=False)


@pytest.mark.parametrize(("timeout", "delay"), [(0.001, 0.02), (5, 0.2), (3600, 1)])
def test_a_stop_may_prolong_a_timeout_only_a_little(timeout: float, delay: float) -> None:
    assert signal_handlers.tolerated_delay(timeout) == pytest.approx(delay)


def test_a_reason_names_the_signals_and_a_filter() -> None:
    reason = signal_handlers.reason_for_tracing(CHILD | ALARM | PROFILE | 1, has_own_filter=True)
    assert reason.startswith("it handles SIGCHLD, SIGALRM and SIGPROF, and its own seccomp filter")
