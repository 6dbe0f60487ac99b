"""Random programs of socket calls see the same natively and under the switch, over either transport (campaign.py)."""

import pytest

from system.differential.playing import check, play

from .found import FOUND
from .lanes import Lanes

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

FEW, SEED = 50, 1
"""Programs a mode in a run of the suite, and from where they are drawn."""


def test_programs_are_answered_as_natively(lanes: Lanes) -> None:
    found = play(lanes, FEW, SEED)
    check([f"(seed {SEED}) {lanes.shrink(difference)}" for difference in found.values()])


@pytest.mark.extended
def test_previously_found_programs_behave_as_natively(lanes: Lanes) -> None:
    check([str(lanes.shrink(difference)) for program in FOUND.values() for difference in lanes.differences(program)])
