"""Which hosts a router keeps looking for, and in which order."""

from random import Random
from unittest import mock

import pytest

from appswitch.cluster import absent_hosts
from appswitch.cluster.absent_hosts import AbsentHosts, removals_to_publish
from appswitch.cluster.gossip.member import Member, MemberState
from appswitch.cluster.ring import Ring
from appswitch.cluster.router.extension import ClusterNetwork
from appswitch.cluster.router.members import Members
from appswitch.cluster.router.membership import Membership
from appswitch.cluster.router.retries import HOSTS_PER_ROUND, RetryOrder
from appswitch.table.cluster.records import FORGOTTEN, HostRecord

pytestmark = pytest.mark.slow


def member(name, state=MemberState.DEAD, address=None):
    return Member(name, address or f"address of {name}", 1, state, 1)


def names(hosts):
    return [host.name for host in hosts]


def test_a_failed_host_is_missing_from_when_gossip_forgets_it_until_it_is_back():
    hosts = AbsentHosts([("saved", "elsewhere", 1)], [])
    hosts.observe([member("a"), member("b"), member("left", MemberState.LEFT)])
    assert not hosts.missing
    hosts.observe([])
    hosts.expire()
    assert (names(hosts.missing), hosts.absent) == (["a", "b", "saved"], [])
    hosts.observe([member("a", MemberState.ALIVE), member("renamed", MemberState.ALIVE, "address of b")])
    assert names(hosts.missing) == ["saved"]


def test_beyond_the_limit_the_longest_missing_are_forgotten(monkeypatch):
    monkeypatch.setattr(absent_hosts, "MAX_MISSING", 2)
    hosts = AbsentHosts([], [])
    for name in "abcd":
        hosts.observe([member(name)])
    assert names(hosts.missing) == ["b", "c"]


@pytest.mark.parametrize(("count", "rounds"), [(1, 1), (9, 2), (256, 52)])
def test_each_host_has_its_turn(count, rounds):
    order, addresses = RetryOrder(Random(count)), {("host", port) for port in range(count)}
    for _ in range(3):
        taken = [order.take(addresses) for _ in range(rounds)]
        assert max(map(len, taken)) <= HOSTS_PER_ROUND
        assert set().union(*taken) == addresses


@pytest.mark.parametrize(
    ("value", "tunnel_address", "remaining"),
    [(["a"], None, []), (["a"], "100.127.0.1", ["a"]), ("a", None, ["a"]), ([["a"], {}, 1], None, ["a"])],
    ids=["valid", "secure", "no-list", "no-names"],
)
def test_another_member_can_have_a_host_forgotten_only_in_an_unencrypted_cluster(value, tunnel_address, remaining):
    table, network = mock.MagicMock(), ClusterNetwork()
    table.members.return_value = {}
    table.records.of_kind = lambda kind: [HostRecord("other", "", value)] if kind == FORGOTTEN else []
    network.gossip_address = lambda: tunnel_address
    settings = Membership("me", "cluster", Ring.initial(bytes(32)), missing=(("a", "10.0.0.2", 1),))
    members = Members(settings, table, mock.Mock(programs={}), network, lambda _: None)
    members.node = mock.Mock(members=list, departed=set)
    members.write(())
    assert names(members.missing()) == remaining


def test_only_the_first_members_repeat_removals_and_none_of_a_live_host():
    assert removals_to_publish("c", ["x", "d"], ["x", "y", "a", "c"], ["a", "b", "d"]) == ["x", "y"]
    assert removals_to_publish("d", ["x"], ["x", "y"], ["a", "b", "c"]) == ["x"]


def test_repeated_removals_displace_none_of_a_full_list(monkeypatch):
    monkeypatch.setattr(absent_hosts, "MAX_MISSING", 2)
    assert removals_to_publish("a", ["x", "y"], ["z", "x", "y"], []) == ["x", "y"]
