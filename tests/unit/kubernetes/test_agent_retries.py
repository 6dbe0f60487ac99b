"""When the agent repeats a request."""

from appswitch.features.kubernetes.retry import MAX_RETRY_AFTER, RESET_AFTER, RetryDelays, retry_after_seconds


def test_delays_double_up_to_a_limit_and_start_again_after_a_quiet_time() -> None:
    delays = RetryDelays()
    assert [delays.after_failure(0, 1) for _ in range(7)] == [1.6, 3.2, 6.4, 12.8, 25.6, 30, 30]
    assert delays.after_failure(RESET_AFTER, 0) == 15
    assert delays.after_failure(3 * RESET_AFTER, 0) == 0.8


def test_no_delay_is_shorter_than_the_server_asks_for() -> None:
    assert [RetryDelays().after_failure(0, jitter, 8) for jitter in (0, 1)] == [8, 8.8]
    values = ("8", 8, None, "soon", "-1", "9" * 30)
    assert list(map(retry_after_seconds, values)) == [8, 8, 0, 0, 0, MAX_RETRY_AFTER]
