"""When the keeper or the supervisor is restarted, and what counts as a crash loop."""

import signal

import pytest

from appswitch.control.client import TIMEOUT
from appswitch.switch.backoff import MAX_CRASHES, STABLE_AFTER, RestartBackoff, Throttle
from appswitch.switch.processes import Exit

KILLED, SEGFAULT = Exit(-signal.SIGKILL), Exit(-signal.SIGSEGV)


def test_frequent_exits_are_throttled() -> None:
    throttle = Throttle()
    assert [throttle.on_exit(now) for now in (*range(10), 60)] == [0] * 9 + [1, 0]


def test_delay_doubles_until_a_crash_loop_is_reported() -> None:
    backoff, delays = RestartBackoff(), []
    for _ in range(MAX_CRASHES):
        assert backoff.crash_loop(0) is None
        delays.append(backoff.on_exit(Exit(1), 0))
    assert delays == [0, 0.2, 0.4, 0.8, 1.6, 3.2, 5, 5]
    assert sum(delays) < TIMEOUT
    assert backoff.crash_loop(0) == "crashed 8 times in a row (the last one exited with code 1)"
    backoff.ready_at = 0
    assert backoff.crash_loop(STABLE_AFTER) is None


@pytest.mark.parametrize(
    ("status", "uptime", "is_crash"),
    [(KILLED, None, True), (KILLED, 0, False), (SEGFAULT, 1, True), (SEGFAULT, STABLE_AFTER, False)],
)
def test_only_early_exits_are_crashes(status: Exit, uptime: float | None, is_crash: bool) -> None:
    backoff = RestartBackoff()
    for _ in range(2000):
        backoff.ready_at = None if uptime is None else -uptime
        assert backoff.on_exit(status, 0) <= 5
    assert (backoff.crash_loop(0) is not None) == is_crash
