"""The choice between synchronous and ordinary wake-ups."""

import pytest

from appswitch.linux.process.procfs import RunTimes
from appswitch.trap.answering.wake_ups import should_be_synchronous


@pytest.mark.parametrize(
    ("run_us", "queued_us", "runs", "from_synchronous", "from_ordinary"),
    [
        pytest.param(20, 60, 500, True, True, id="mostly makes calls"),
        pytest.param(150, 200, 80, False, False, id="computes and queues"),
        pytest.param(150, 10, 80, True, False, id="computes without queueing"),
        pytest.param(70, 200, 80, True, False, id="between the thresholds"),
        pytest.param(900, 900, 3, True, False, id="too few runs"),
        pytest.param(0, 0, 0, True, False, id="asleep"),
    ],
)
def test_next_setting(run_us, queued_us, runs, from_synchronous, from_ordinary):
    sample = RunTimes(1000 * run_us * runs, 1000 * queued_us * runs, runs)
    assert should_be_synchronous(True, sample) == from_synchronous
    assert should_be_synchronous(False, sample) == from_ordinary
