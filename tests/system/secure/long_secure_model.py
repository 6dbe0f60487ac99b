"""Random sequences of the model in cluster_model.py.

`make check WHAT=soak` runs this file, and `--seed N` repeats a sequence.
"""

import random

import pytest

from support import seeds
from system.kernel.using import need_hooks
from system.secure import cluster_model

SEEDS, ROUNDS, STEPS_PER_ROUND = 10, 4, 5
WEIGHTS = {"firewall": 6, "partition": 2, "reboot": 3, "fail": 1, "move": 3, "tune": 1, "restart": 1, "crash": 1}
WEIGHTS |= {"join": 3, "remove": 1, "rotate": 2, "hand_over": 0.5, "expire": 0.5}


def pytest_generate_tests(metafunc):
    chosen = metafunc.config.getoption("--seed")
    metafunc.parametrize("seed", random.sample(range(1 << 32), SEEDS) if chosen is None else [chosen])


@pytest.mark.timeout(3600)
def test_the_model_of_a_secure_cluster(hosts, udp_on, seed):
    need_hooks()
    draw = random.Random(seeds.announce(seed))
    rounds = [draw.choices([*WEIGHTS], [*WEIGHTS.values()], k=STEPS_PER_ROUND) for _ in range(ROUNDS)]
    cluster_model.run(hosts, udp_on, seed, draw.randint(3, 5), rounds, ("seccomp", "kernel", "ptrace"))
