"""How worn a key is: no host sees all packets, and none may be left out."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.cluster.key_usage import LIMIT, RENEWAL, KeyUsage, rotation_delay

pytestmark = pytest.mark.security

HOSTS = 4


@given(st.lists(st.tuples(st.integers(0, HOSTS - 1), st.integers(0, 1000), st.integers(0, HOSTS - 1))))
def test_the_highest_count_is_no_less_than_all_packets(steps: list[tuple[int, int, int]]) -> None:
    """Each step: a host seals so many, and tells another."""
    hosts, sealed = [KeyUsage({}) for _ in range(HOSTS)], 0
    for one, packets, other in steps:
        hosts[one].add("k", packets, HOSTS)
        hosts[other].merge("k", hosts[one].count_of("k"))
        sealed += packets
        assert max(host.count_of("k") for host in hosts) >= sealed


def test_the_count_survives_a_restart_and_is_rarely_written() -> None:
    usage, kept, written = KeyUsage({}), {}, 0
    for _ in range(10000):
        usage.add("k", 1, 3)
        if (found := usage.to_save(3)) is not None:
            kept, written = found, written + 1
        assert kept["k"] >= usage.count_of("k")
    assert written < 5
    again = KeyUsage(kept)
    assert again.count_of("k") >= 30000 > again.count_of("other") == 0
    assert again.to_save(3) is None


def test_only_significant_new_usage_is_broadcast() -> None:
    one, two = KeyUsage({}), KeyUsage({})
    one.add("k", 5, 2)
    assert one.to_broadcast("k") is None
    one.add("k", LIMIT // 100, 2)
    told = one.to_broadcast("k")
    assert told == one.count_of("k")
    assert one.to_broadcast("k") is None
    two.merge("k", told)
    two.add("k", 1, 2)
    assert two.count_of("k") == told + 2
    assert two.to_broadcast("k") is None
    two.merge("k", LIMIT << 20)
    assert two.count_of("k") == LIMIT, "whatever a host says, no more than all"


def test_a_due_rotation_is_broadcast_at_once() -> None:
    usage = KeyUsage({})
    usage.merge("k", RENEWAL - 2)
    broadcasts = []
    for _ in range(3):
        usage.add("k", 1, 1)
        broadcasts.append(usage.to_broadcast("k"))
    assert broadcasts == [None, RENEWAL, None]


def test_hosts_try_a_rotation_one_after_another() -> None:
    names = {"db", "web-1", "web-2"}
    assert [rotation_delay(name, names - {name}) for name in sorted(names)] == [3, 13, 23]
