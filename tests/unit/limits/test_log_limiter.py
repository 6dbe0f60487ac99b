"""What is worth a line in the log."""

from appswitch.util.limits.log_limiter import LogLimiter


def test_each_refusal_is_logged_once_per_interval() -> None:
    refusals = LogLimiter(interval=60, burst=20)
    assert refusals.should_log(1, ("192.0.2.1", 123), 0)
    assert not refusals.should_log(1, ("192.0.2.1", 123), 59)
    assert refusals.should_log(1, ("192.0.2.1", 124), 59)
    assert refusals.should_log(2, ("192.0.2.1", 123), 59)
    assert refusals.should_log(1, ("192.0.2.1", 123), 60)


def test_a_port_scan_is_cut_short() -> None:
    refusals = LogLimiter(interval=60, burst=20)
    assert sum(refusals.should_log(1, port, port / 100000) for port in range(65536)) == 20
    assert refusals.should_log(2, 1, 1)  # another program's lines are its own
    assert refusals.should_log(1, 1, 61)
    assert len(refusals._logged[1]) <= 20


def test_forget() -> None:
    refusals = LogLimiter()
    assert refusals.should_log(1, 1, 0)
    refusals.forget(1)
    assert refusals.should_log(1, 1, 1)
    refusals.forget("nobody")
