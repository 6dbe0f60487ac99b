"""Whom a sweep of the ends asks."""

from appswitch.trap.inspection.live_ends import MIN_NEW_ENDS, EndSweep


def test_busy_programs_are_asked_each_time_and_the_others_in_turn():
    sweep = EndSweep()
    pools = {number: set(range(number * 1000, number * 1000 + 2 * MIN_NEW_ENDS)) for number in range(1, 31)}
    assert sweep.choose(pools) == pools.keys()
    turns = []
    for first in range(0, 30 * MIN_NEW_ENDS, MIN_NEW_ENDS):
        chosen = sweep.choose(pools | {99: set(range(first, first + MIN_NEW_ENDS))})
        assert 99 in chosen
        turns += chosen - {99}
    assert sorted(turns) == sorted(pools)
