"""When a stalled connection is reset."""

import pytest

from appswitch.model.cluster.failover import StalledConnections, grace_seconds
from appswitch.switch.settings.parsers import TIME_OR_OFF


def test_the_grace_period_starts_with_the_request_and_again_after_progress():
    stalled = StalledConnections(5)
    assert stalled.overdue({1: 600, 2: 600, 3: 600}, now=0) == set()  # they were idle until now
    assert stalled.overdue({1: 604, 2: 0}, now=4) == set()
    assert stalled.overdue({1: 605, 2: 1, 3: 605}, now=5) == {1}
    assert stalled.overdue({2: 6, 3: 610}, now=10) == {2, 3}


@pytest.mark.parametrize(("text", "seconds"), [("OFF", 0), ("5", 5), ("1500ms", 1.5), ("2m", 120)])
def test_the_setting(text, seconds):
    assert grace_seconds(TIME_OR_OFF.normalize(text)) == seconds
