"""Each difference that random programs leave out still exists. If you fix one, remove it from known.toml."""

import pytest

from support import modes

from .known import LANES, for_lane
from .lanes import REPLAYS, Lanes
from .shown import SHOWN

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_known_differences_are_there_and_are_left_out(lanes: Lanes) -> None:
    assert SHOWN.keys() == LANES.keys()
    for name, program in SHOWN.items():
        for transport in LANES[name]:
            natively, here = lanes.both(program, transport, [])
            assert natively != here, f"{name} is no difference over {transport}: {here}"
            # On a busy machine the kernel itself shows now this, now that (lanes.py).
            for _ in range(1 + REPLAYS):
                natively, here = lanes.both(program, transport, for_lane(transport))
                if natively == here:
                    break
            assert natively == here, f"{name} is not left out over {transport}: {natively}, {here}"
