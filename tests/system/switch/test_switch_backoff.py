"""When the keeper or the supervisor is restarted, and what counts as a crash loop."""

import os
import signal

import pytest

from appswitch.control import last_failure
from appswitch.control.client import TIMEOUT
from appswitch.control.paths import RunDir
from appswitch.linux.process.processes import Exit
from appswitch.switch.backoff import MAX_CRASHES, STABLE_AFTER, RestartBackoff, Throttle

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


@pytest.mark.security
def test_another_users_failure_file_is_ignored(tmp_path, monkeypatch: pytest.MonkeyPatch) -> None:
    run_dir, other_user = RunDir(str(tmp_path / "run")), os.geteuid() + 1
    last_failure.save(run_dir, "reason")
    assert last_failure.read(run_dir) == "reason"
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    assert last_failure.read(run_dir) is None
