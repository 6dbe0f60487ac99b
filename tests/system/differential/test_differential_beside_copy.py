"""Another copy that has opened the same ports changes nothing at a program's own localhost."""

from itertools import batched, islice

import pytest

from support import modes
from support.ports import quiet_ports
from support.switch import Switch
from system.differential.playing import check, play
from system.service.exposing import bind

from .lanes import Lanes

pytestmark = pytest.mark.slow

PROGRAMS, SEED = 30, 2
#: A port is used again only after its connections' TIME_WAIT, unless a difference is replayed.
PORTS, PORTS_PER_PROGRAM = 64, 32


@pytest.fixture
def first_ports(switch: Switch) -> list[str]:
    free = (port for port in quiet_ports() if bind("0.0.0.0", port) is None and bind("::", port) is None)
    ports = [str(port) for port in islice(free, PORTS)]
    for batch in batched(ports, PORTS_PER_PROGRAM, strict=True):
        options = [f"--open={port}" for port in batch]
        switch.run(["sh", "-c", "echo ready; exec sleep 600"], name="other", options=options).wait_output("ready")
    return ports


@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_programs_are_answered_as_natively_beside_another_copy(lanes: Lanes) -> None:
    check([f"(seed {SEED}) {difference}" for difference in play(lanes, PROGRAMS, SEED).values()])
