"""When `appswitch forward --via` repeats a login."""

import random

import pytest

from appswitch.features.forward import logins


@pytest.mark.parametrize(
    ("errors", "is_refused", "is_silent"),
    [
        (b"me@staging: Permission denied (publickey).", True, False),
        (b"Received disconnect from 192.0.2.1 port 22:2: Too many authentication failures", True, False),
        (b"Host key verification failed.", True, False),
        (b"ssh: connect to host staging port 22: Connection refused", False, False),
        (b"ssh: connect to host staging port 22: Permission denied", False, False),
        (b"Timeout, server staging not responding.", False, True),
        (b"client_loop: send disconnect: Broken pipe", False, True),
    ],
)
def test_the_kind_of_a_failure_is_recognized(errors, is_refused, is_silent):
    assert (logins.is_refused(255, errors), logins.is_silent_loss(255, errors)) == (is_refused, is_silent)
    assert not logins.is_refused(1, errors), "that is the remote command's output"


@pytest.mark.parametrize("seed", range(5))
def test_refusals_stay_below_the_limits_of_sshd_and_fail2ban(seed):
    chance = random.Random(seed)
    times = [0.0]
    for _ in range(200):
        times.append(logins.retry_time(times, may_succeed=chance.random() < 0.9))
        assert times[-1] - times[-2] >= 5
        assert sum(times[-1] - time < 600 for time in times) <= 3
