"""Plays random histories of features and failures. `make check WHAT=soak` runs this file.

`--seed N` draws one history again, and `--histories K` the K from there. `--replay=FILE` plays a printed one.
"""

import random

import pytest

from support import seeds
from system.mixed import drawing, history

HISTORIES = 10


def pytest_generate_tests(metafunc):
    options = metafunc.config.option
    count = options.histories or (HISTORIES if options.seed is None and not options.replay else 1)
    metafunc.parametrize("index", range(count), ids="history{}".format)


@pytest.mark.timeout(3600)
def test_the_cluster_behaves_as_the_manual_says(cluster, index, pytestconfig):
    options = pytestconfig.option
    if options.replay:
        operations = history.parse(options.replay.read_text())
    else:
        seed = index + (random.randrange(0, 1 << 32, 2) if options.seed is None else options.seed)
        operations = drawing.draw(seeds.announce(seed))
    history.play(operations, cluster)
