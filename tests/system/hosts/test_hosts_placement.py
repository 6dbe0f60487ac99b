"""An application behaves the same natively, on one host and across three (the paper's section 4)."""

import pytest

from support import seeds
from support.modes import MODES
from system.hosts.placement import Native, Placed, draw, play

pytestmark = [pytest.mark.extended, pytest.mark.starts_first]


@pytest.mark.parametrize("owner", MODES[:2], ids=str)
def test_placement_changes_no_result(hosts, actor_file, python, owner, pytestconfig):
    lab = hosts(3, mode=owner)
    lab.up()
    first = seeds.choose(pytestconfig, 1000 * MODES.index(owner))
    differences = []
    for seed in range(first, first + pytestconfig.getoption("--applications")):
        steps = draw(seed)
        native = play(steps, Native(lab[0], actor_file, python))
        assert any(result.startswith("server") for _, result in native)
        for count in (1, 3):
            placed = play(steps, Placed(list(lab)[-count:], f"app{seed}-on{count}", actor_file, python))
            differences += [
                f"seed {seed} on {count}: {result!r}, not {expected!r}, for {request}"
                for (request, expected), (_, result) in zip(native, placed, strict=True)
                if result != expected
            ]
    if differences:
        pytest.fail("\n".join(differences[:10]))
