"""Programs that may call each other get different workers."""

from itertools import permutations

import pytest

from appswitch.model.serving.placement import BUSY_RATE, Candidate, Resident, choose

SERVER, SLEEPER = Resident(5, listens=True, reachable=True), Resident(5)
OLD_SERVER = SERVER._replace(age=3600)


def place(workers, *programs):
    """The worker of each program, when they start in this order."""
    residents, chosen = [[] for _ in range(workers)], []
    for program in programs:
        chosen.append(choose({index: Candidate(each) for index, each in enumerate(residents)}))
        residents[chosen[-1]].append(program)
    return chosen


@pytest.mark.parametrize("workers", [2, 3, 8])
def test_a_client_avoids_the_newest_server_whatever_idles_beside_it(workers):
    for before in set(permutations([SERVER, OLD_SERVER, OLD_SERVER, SLEEPER, SLEEPER, SLEEPER])):
        chosen = place(workers, *before, SLEEPER)
        assert chosen[-1] != chosen[before.index(SERVER)], before


def test_programs_that_start_together_are_spread_before_any_listens():
    starting = Resident(0, reachable=True)
    assert place(2, OLD_SERVER, *[starting] * 4)[1:3] == [1, 0]
    assert place(4, *[SLEEPER] * 8) == [0, 1, 2, 3] * 2


def test_load_counts_first_then_named_peers():
    assert choose({0: Candidate([SLEEPER], BUSY_RATE), 1: Candidate([SERVER._replace(peer=True)])}) == 1
    assert choose({0: Candidate([SLEEPER._replace(peer=True)]), 1: Candidate([SERVER, SERVER])}) == 1
    assert choose({0: Candidate([SERVER], BUSY_RATE), 1: Candidate([SLEEPER], 2 * BUSY_RATE)}) == 1, "both are busy"


def test_the_likeliest_server_counts_and_not_the_sum_of_a_workers_servers():
    store, app, probe = SERVER._replace(age=0.4), SERVER._replace(age=0.3), Resident(0, reachable=True)
    assert choose({0: Candidate([store, probe]), 1: Candidate([app])}) == 0
