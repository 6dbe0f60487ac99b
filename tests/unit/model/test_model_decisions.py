"""resolve → policy → pick, from values alone."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from appswitch.model.address import ANY, ANY4, LOOPBACK4, LOOPBACK6, is_loopback, pack
from appswitch.model.identity import Identity
from appswitch.model.policy import groups
from appswitch.model.policy.verdict import Access
from appswitch.model.routing import balance
from appswitch.model.routing.resolve import may_deliver, resolve
from appswitch.model.routing.results import Deny, Reach, Refuse
from appswitch.model.service import Service
from appswitch.model.states import SLOW, STALLED, UP

WEB, CLIENT = pack("100.64.1.2"), pack("100.64.1.3")
GROUPS = st.lists(st.sampled_from("123"), unique=True).map(lambda g: tuple(("group", v) for v in sorted(g)))


def row(instance=1, **changes):
    fields = {
        "vip": WEB,
        "port": 80,
        "instance": instance,
        "program": 1,
        "name": "web",
        "tags": (),
        "bound": ANY4,
        "dual": False,
        "listener": f"l/{instance}",
        "real": ("127.0.0.1", 4000),
        "balance": balance.ROUND_ROBIN,
        "transport": "auto",
        "since": float(instance),
        "uid": 0,
        "cookie": instance,
    }
    return Service(**(fields | changes))


def who(vip=CLIENT, tags=()):
    return Identity("client", vip, tags, 0)


@given(GROUPS, GROUPS)
@pytest.mark.security
def test_groups_must_share_a_value_and_one_sided_is_refused(client, service):
    ours, theirs = {v for _, v in client}, {v for _, v in service}
    expected = bool(ours & theirs) or not (ours or theirs)
    verdict = groups.check(client, service)
    assert verdict.allowed == expected
    assert expected or all(value in verdict.rule for value in ours | theirs)
    assert groups.check(service, client).allowed == expected


@given(GROUPS)
def test_tags_other_than_group_decide_nothing(tags):
    assert groups.check((*tags, ("zone", "a")), (*tags, ("zone", "b"))).allowed


def test_a_service_is_reached_under_its_address_with_the_client_s():
    found = resolve(who(), WEB, 80, [row()], Access())
    assert isinstance(found, Reach)
    assert (found.source, found.destination) == (CLIENT, WEB)


def test_loopback_and_the_wildcard_mean_the_program_s_own_address():
    for asked, shown in ((LOOPBACK4, LOOPBACK4), (ANY4, LOOPBACK4)):
        found = resolve(who(WEB), asked, 80, [row()], Access())
        assert isinstance(found, Reach)
        assert (found.source, found.destination) == (shown, shown)
    assert isinstance(resolve(who(WEB), LOOPBACK4, 81, [], Access()), Refuse)


def test_a_loopback_listener_is_reached_only_from_its_own_virtual_ip():
    hidden = row(bound=LOOPBACK4)
    assert isinstance(resolve(who(WEB), LOOPBACK4, 80, [hidden], Access()), Reach)
    assert isinstance(resolve(who(), WEB, 80, [hidden], Access()), Refuse)
    assert isinstance(resolve(who(WEB), WEB, 80, [hidden], Access()), Refuse)


def test_families_meet_only_where_bind_lets_them():
    six, dual = row(bound=ANY), row(bound=ANY, dual=True)
    assert isinstance(resolve(who(), WEB, 80, [six], Access()), Refuse)
    assert isinstance(resolve(who(), WEB, 80, [dual], Access()), Reach)
    assert isinstance(resolve(who(WEB), LOOPBACK6, 80, [row()], Access()), Refuse)
    assert isinstance(resolve(who(WEB), LOOPBACK6, 80, [six], Access()), Reach)


@pytest.mark.parametrize("key", ["Group", "GROUP", "gruop", "grup", "groups", "grpup", "Grroup"])
def test_a_key_similar_to_group_is_a_typo(key):
    assert groups.is_group_typo(key)


@pytest.mark.parametrize("key", ["group", "group1", "group-a", "zone", "grope", "user", "grp", "regroup", "g"])
def test_an_unrelated_key_is_not_a_typo(key):
    assert not groups.is_group_typo(key)


@pytest.mark.security
def test_policy_leaves_out_instances_and_denies_when_none_is_left():
    rows = [row(1, tags=(("group", "1"),)), row(2, tags=(("group", "2"),))]
    found = resolve(who(tags=(("group", "2"),)), WEB, 80, rows, Access())
    assert isinstance(found, Reach)
    assert [r.instance for r in found.instances] == [2]
    denied = resolve(who(tags=(("group", "3"),)), WEB, 80, rows, Access())
    assert isinstance(denied, Deny)
    assert denied.service == "web"
    own = resolve(who(WEB, (("group", "3"),)), LOOPBACK4, 80, rows, Access())
    assert isinstance(own, Deny), "the rule holds inside one virtual IP too"


def test_each_program_contributes_its_most_specific_listener():
    rows = [row(1), row(2, bound=WEB), row(3, bound=ANY, dual=True), row(4, program=2), row(5, program=2, host="b")]
    found = resolve(who(), WEB, 80, rows, Access())
    assert [r.instance for r in found.instances] == [2, 4, 5]
    found = resolve(who(), WEB, 80, rows[::2], Access())
    assert [r.instance for r in found.instances] == [1, 5]


def test_a_draining_instance_gets_no_new_connections():
    assert isinstance(resolve(who(), WEB, 80, [row(state="draining")], Access()), Refuse)


@given(st.integers(1, 6), st.integers(0, 20), st.sampled_from(balance.METHODS), st.integers())
def test_every_instance_is_tried_once(count, turn, method, seed):
    rows = [row(n, balance=method) for n in range(count)]
    ordered = balance.order(rows, turn, Random(seed))
    assert sorted(r.instance for r in ordered) == list(range(count))


def test_round_robin_rotates_and_the_oldest_instance_sets_the_method():
    rows = [row(2, balance=balance.RANDOM), row(1, since=0.5)]
    assert balance.method(rows) == balance.ROUND_ROBIN
    firsts = [balance.order(rows, turn, Random(1))[0].instance for turn in range(4)]
    assert firsts == [2, 1, 2, 1]


INSTANCE = st.tuples(st.integers(1, 4), st.sampled_from(["", "far"]), st.sampled_from([UP, UP, STALLED, SLOW]))


@given(st.lists(INSTANCE, min_size=2, max_size=5), st.sampled_from(balance.METHODS), st.integers(0, 99))
def test_a_prepared_order_is_the_same_order(instances, method, turn):
    rows = [row(n, balance=method, weight=w, host=host, state=state) for n, (w, host, state) in enumerate(instances)]
    if prepared := balance.prepare(rows, CLIENT):
        first = balance.order(rows, turn, Random(1), (), CLIENT, lambda each: each.instance)
        assert prepared.order(turn, Random(1)) == first
        if period := prepared.period:
            assert balance.order(rows, turn % period, Random(2), (), CLIENT, lambda each: -each.instance) == first
    else:
        assert method == balance.LEAST_CONNECTIONS or any(each.state == SLOW for each in rows)


def test_hosts_that_did_not_answer_lately_are_tried_last():
    far = [row(n, host=f"h{n}", real=(f"192.0.2.{n}", 4000)) for n in (1, 2, 3)]
    for turn in range(4):
        ordered = balance.order([*far, row(4)], turn, Random(1), {"192.0.2.1", "192.0.2.3"})
        assert [r.instance for r in ordered[:2]] == [4, 2]


@pytest.mark.security
def test_remote_clients_cannot_reach_a_program_without_an_identity():
    assert may_deliver(row(), CLIENT, WEB, 80)
    assert not may_deliver(row(alone=True), CLIENT, WEB, 80)
    assert may_deliver(row(alone=True), WEB, WEB, 80), "one of the same virtual IP"
    assert not may_deliver(row(), CLIENT, LOOPBACK4, 80)
    assert may_deliver(row(), LOOPBACK4, LOOPBACK4, 80)


@given(st.binary(min_size=16, max_size=16))
def test_sources_are_loopback_exactly_when_destinations_are(destination):
    found = resolve(who(destination), destination, 80, [row(bound=destination)], Access())
    if isinstance(found, Reach):
        assert is_loopback(found.source) == is_loopback(found.destination)


def test_udp_leaves_only_a_failing_instance_and_stays_with_a_drained_one():
    up, failing, drained = (row(state=state) for state in ("up", "unhealthy", "draining"))
    assert balance.must_leave(failing, [failing, up])
    assert not balance.must_leave(failing, [failing])
    assert not balance.must_leave(drained, [up])
    assert balance.undrained([failing, drained], lambda _: True) == [failing, up]
    assert balance.undrained([drained], lambda _: False) == [drained]
