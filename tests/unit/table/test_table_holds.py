"""The table holds a name from the end of its last claim, within limits, and takes only valid holds from other hosts."""

import random
import time
from contextlib import closing
from ipaddress import IPv4Network

import msgpack
import pytest

from appswitch.cluster.router import earlier_holds
from appswitch.model import holds
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.holds import Hold, HoldRules, is_target
from appswitch.model.identity import Claim, Identity, link_local
from appswitch.model.instance_address import InstanceAddresses
from appswitch.model.routing.results import Refuse
from appswitch.model.routing.route import Caller
from appswitch.model.telemetry.flow import ENDED
from appswitch.model.virtual_ip import DEFAULT_RANGE, derived_vip
from appswitch.table import codec
from appswitch.table.cluster.record_index import INSTANCE
from appswitch.table.held_names import held
from appswitch.table.holds import STOPPED
from appswitch.table.policy import PRESENT, USERS
from appswitch.table.routes import Routes
from appswitch.table.store import Table
from support.policies import enforce, owner

NETWORK = IPv4Network(DEFAULT_RANGE)
CLIENT = Identity(None, link_local(b"client"), (), 0, named=False)
CHOSEN, REAL = pack("100.64.7.7"), pack("192.0.2.7")


@pytest.fixture
def table(tmp_path):
    with closing(Table(str(tmp_path / "table"))) as opened:
        opened.holds.set_range(NETWORK)
        yield opened


def claim_of(name, vip=None, uid=0, host="", stamp=0):
    return Claim(name, vip or derived_vip(name, NETWORK), uid, derived=vip is None, stamp=stamp, host=host)


def write(table, host, vip, claims):
    if host:
        table.apply_host_claims(host, {vip: claims})
    else:
        table.set_claims(vip, claims)


def run_to_end(table, claim):
    write(table, claim.host, claim.vip, [claim])
    write(table, claim.host, claim.vip, [])


def names(table):
    return [hold.claim.name for hold in table.holds.all()]


@pytest.mark.parametrize("seed", range(5))
def test_each_user_of_each_host_keeps_its_latest_ended_names(table, monkeypatch, seed):
    monkeypatch.setattr(holds, "MAX_PER_USER", 2)
    monkeypatch.setattr(holds, "MAX_HOLDS", 5)
    rng = random.Random(seed)
    running, expected = set(), []
    for _ in range(300):
        number = rng.randrange(16)
        claim = claim_of(f"name{number}", uid=number % 2, host=rng.choice(["", "h2"]))
        running ^= {claim}
        write(table, claim.host, claim.vip, [claim] if claim in running else [])
        expected = [each for each in expected if each.name != claim.name]
        if all(each.name != claim.name for each in running):
            of_user = [each for each in expected if (each.host, each.uid) == (claim.host, claim.uid)]
            if len(of_user) == 2:
                expected.remove(of_user[0])
            expected = [*expected, claim][-5:]
        assert names(table) == [each.name for each in expected]
    table.holds.expire(time.monotonic())
    assert len(names(table)) == len(expected)
    table.holds.expire(time.monotonic() + holds.HOLD_TIME)
    assert (table.holds.next_expiry(), set(table.address_generations())) == (None, {each.vip for each in running})


def test_an_unnamed_client_gets_no_hold_even_in_a_secure_cluster(table):
    table.trust.put(b"authority", {})
    run_to_end(table, claim_of(None, CLIENT.vip))
    assert not names(table)
    run_to_end(table, claim_of(None, REAL))
    assert table.holds.at(REAL)


@pytest.mark.parametrize("is_claim_last", [False, True])
def test_a_hostname_keeps_its_own_address(table, is_claim_last):
    web = claim_of("web")
    table.set_claims(web.vip, [web, claim_of("web-1", web.vip)])
    instance = InstanceAddresses("", 1, "web", web.vip, 0, pack("100.64.7.9"), "web-1", CHOSEN)
    table.records.put(INSTANCE, "1", instance.value())
    steps = [lambda: table.set_claims(web.vip, [web]), lambda: table.records.put(INSTANCE, "1", None)]
    for step in reversed(steps) if is_claim_last else steps:
        step()
    assert held(table, "web-1", CLIENT, None).address == CHOSEN


@pytest.mark.security
@pytest.mark.parametrize("is_report_first", [False, True])
@pytest.mark.parametrize(("author", "stamp", "remains"), [("h2", 5, False), ("h2", 4, True), ("h3", 5, True)])
def test_only_a_claims_own_host_reports_its_stop(table, is_report_first, author, stamp, remains):
    table.trust.put(b"authority", {})
    claim = claim_of("pay.example", REAL, host="h2", stamp=5)
    table.holds.report_stop(claim, 1.0)  # this host's own record has the key that the others use
    [(_, key, _)] = table.records.of_kind(STOPPED)
    report = {(STOPPED, key): codec.pack([claim.name, REAL, stamp, 1.0])}
    steps = [lambda: run_to_end(table, claim), lambda: table.records.apply(author, report)]
    for step in reversed(steps) if is_report_first else steps:
        step()
    assert bool(names(table)) == remains


@pytest.mark.security
def test_a_containers_short_name_is_held_only_for_those_who_saw_it(table):
    claim = claim_of("db.shop")
    for alias, tags in ("db", ()), ("vault", (("group", "secret"),)):
        table.engine_namespaces.put(1, EngineNamespace(1, "db.shop", claim.vip, tags, (), aliases=(alias,)))
        table.engine_namespaces.put(1, None)
    assert names(table) == ["db", "vault"]
    assert held(table, "db", CLIENT, None).address == claim.vip
    assert held(table, "vault", Identity(None, CLIENT.vip, (("group", "other"),), 0), None) is None


def test_an_unlabelled_container_reaches_what_it_reaches_under_runc(table):
    run_to_end(table, claim_of("db", CHOSEN))
    routes = Routes(table, DEFAULT_RANGE, list)
    for is_plain in False, True:
        container = Container("id", "", "", None, plain=is_plain)
        decision, _ = routes.connect(Caller(CLIENT, container=container), CHOSEN, 80)
        assert (isinstance(decision, Refuse) and decision.reason == ENDED) != is_plain
        assert (held(table, "db", CLIENT, container) is None) == is_plain


@pytest.mark.security
def test_another_hosts_answer_is_checked():
    rules = HoldRules(NETWORK, "h1", is_secure=True)
    claims = claim_of("own.example"), claim_of("other.example", host="h3"), claim_of("db", host="h1"), claim_of("No!")
    rows = [Hold(claim, claim.vip, 1e9, is_secure=True).row() for claim in claims]
    rows += [None, [], rows[0][:7], [*rows[0][:7], float("nan"), True, None], [*rows[0][:2], b"", *rows[0][3:]]]
    taken = earlier_holds.accepted(msgpack.packb(rows), "h2", rules, now=1.0)
    assert [(hold.claim.name, hold.claim.host, hold.until) for hold in taken] == [
        ("own.example", "h2", 601.0),
        ("db", "", 601.0),
    ]
    for reply in b"", b"\xc1", b'{"ok": false}', msgpack.packb({}):
        assert earlier_holds.accepted(reply, "h2", rules, now=1.0) == []


def test_a_reservation_can_be_selected_by_its_name_or_address():
    assert all(is_target(target, "db", CHOSEN) for target in ("100.64.7.7", "db", "DB.appswitch."))
    assert not any(is_target(target, "db", CHOSEN) for target in ("100.64.7.8", "d", ""))
    assert not is_target("", "", CHOSEN)


@pytest.mark.security
@pytest.mark.parametrize(
    ("by", "host", "users", "stays"),
    [
        ("user = 7", "", {}, True),
        ("user = 8", "", {}, False),
        ("user = 'ann'", "", {}, False),
        ("user = 'ann'", "h2", {PRESENT: [], "7": "ann"}, True),
        ("user = 'ann'", "h2", {PRESENT: []}, False),
        ("user = 'ann'", "h2", {}, True),
        ("user = 'ann', host = 'h3'", "h2", {}, False),
    ],
)
def test_a_new_owner_ends_a_hold_unless_that_may_be_its_own(table, by, host, users, stays):
    """A host without any record of its `users` is absent."""
    table.records.apply(host, {(USERS, key): codec.pack(value) for key, value in users.items()})
    run_to_end(table, claim_of("db", CHOSEN, uid=7, host=host))
    run_to_end(table, claim_of("other", uid=7, host=host))
    enforce(table, owner("ip = '100.64.7.7'", by))
    table.holds.end_denied()
    assert names(table) == ["db", "other"] if stays else names(table) == ["other"]
