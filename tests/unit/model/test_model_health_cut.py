"""When `--health-cut` cuts, and how the option reaches the switch."""

import pytest

from appswitch.features.containers.engines.facts import Facts
from appswitch.features.containers.runtime.options import decide
from appswitch.model.identity import Refusal
from appswitch.model.serving.health_cut import CutSchedule
from appswitch.switch.program_request import check_request
from appswitch.trap.options import ProgramOptions


def test_cuts_become_rarer_and_begin_again_when_an_alternative_returns():
    schedule = CutSchedule(10)
    times = [now for now in range(212) if schedule.take(set() if 200 <= now < 210 else {80}, now)]
    assert times == [10, 11, 13, 17, 25, 41, 73, 133, 193, 210, 211]


@pytest.mark.parametrize(("text", "seconds"), [("0", 0), ("1m30s", 90)])
def test_the_label_is_stored(text, seconds):
    labels = {"appswitch.health": "tcp", "appswitch.health-cut": text}
    request = decide(Facts("web", labels=labels, image_labels={})).request
    assert ProgramOptions.from_message(check_request(request).options.message()).health_cut == seconds


def test_it_needs_a_check():
    with pytest.raises(Refusal, match="--health-cut needs a check"):
        check_request({"options": {"health_cut": "5"}})
