"""How worn a key is: no host sees all packets, and none may be left out."""

from hypothesis import given
from hypothesis import strategies as st

from appswitch.cluster.key_usage import LIMIT, Wear

HOSTS = 4


@given(st.lists(st.tuples(st.integers(0, HOSTS - 1), st.integers(0, 1000), st.integers(0, HOSTS - 1))))
def test_the_highest_count_is_no_less_than_all_packets(steps: list[tuple[int, int, int]]) -> None:
    """Each step: a host seals so many, and tells another."""
    hosts, sealed = [Wear({}) for _ in range(HOSTS)], 0
    for one, packets, other in steps:
        hosts[one].add("k", packets, HOSTS)
        hosts[other].heard("k", hosts[one].of("k"))
        sealed += packets
        assert max(host.of("k") for host in hosts) >= sealed


def test_a_restart_loses_none_and_is_written_seldom() -> None:
    wear, kept, written = Wear({}), {}, 0
    for _ in range(10000):
        wear.add("k", 1, 3)
        if (found := wear.to_keep(3)) is not None:
            kept, written = found, written + 1
        assert kept["k"] >= wear.of("k")
    assert written < 5
    again = Wear(kept)
    assert again.of("k") >= 30000 > again.of("other") == 0
    assert again.to_keep(3) is None


def test_others_are_told_what_they_do_not_know() -> None:
    one, two = Wear({}), Wear({})
    one.add("k", 5, 2)
    assert one.to_tell("k") is None
    one.add("k", LIMIT // 100, 2)
    told = one.to_tell("k")
    assert told == one.of("k")
    assert one.to_tell("k") is None
    two.heard("k", told)
    two.add("k", 1, 2)
    assert two.of("k") == told + 2
    assert two.to_tell("k") is None
    two.heard("k", LIMIT << 20)
    assert two.of("k") == LIMIT, "whatever a host says, no more than all"
