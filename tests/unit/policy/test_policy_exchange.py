"""What hosts tell each other: versions in pieces, and clients' attributes. No processes."""

import os
from contextlib import ExitStack, closing
from itertools import permutations
from random import Random

import msgpack
import pytest

from appswitch.cluster import policy_heads
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.model.address import pack
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.versions import HISTORY_LENGTH, PeerVersion, Version, is_synced
from appswitch.peer.header import connection, datagram
from appswitch.peer.header.party import parse_party
from appswitch.peer.header.refused import MalformedHeader, Misdirected
from appswitch.peer.header.window import Windows
from appswitch.switch.policy import history
from appswitch.switch.policy.extension import PolicySecurity
from appswitch.switch.policy.store import Store
from appswitch.switch.queries.view import View
from appswitch.table.store import Table
from unit.header.datagrams import GOOD, LIFE, RING
from unit.header.identities import row


@pytest.fixture
def stores(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _: None)
    with ExitStack() as stack:
        found = []
        for name in "abc":
            run_dir = RunDir(str(tmp_path / name))
            os.makedirs(run_dir.state)
            table = stack.enter_context(closing(Table(run_dir.table)))
            table.set_own_name(name)
            found.append(
                Store(
                    View(run_dir, 0, [], 0, 0, []),
                    table,
                    PolicySecurity(f"{run_dir}.cluster"),
                    f"{run_dir}.policy",
                    "ours",
                )
            )
        yield found


def apply(store, text):
    return store.apply(text, after=current(store), cutting=False, user="", note="")[0]


def current(store):
    return policy_heads.head_of(store.table).current


def hear(listener, speaker, change=lambda records: records):
    host, records = speaker.table.policy.access().host, listener.table.records
    records.apply(host, dict.fromkeys(records.of_host(host)) | change(speaker.table.records.of_host("")))
    listener.catch_up()


def settle(stores):
    for pair in list(permutations(stores, 2)) * 4:
        hear(*pair)


@pytest.mark.parametrize("seed", range(5))
def test_histories_converge_and_one_host_offers_each_version(stores, seed):
    random, made = Random(seed), []
    for step in range(40):
        one, other = random.sample(stores, 2)
        if random.random() < 0.4:
            made.append(apply(one, f"# {step}"))
        else:
            hear(one, other)
    settle(stores)
    last = sorted(made, key=lambda id_: id_.zfill(20))[-HISTORY_LENGTH:]
    assert [list(history.load(store.path).packed)[-HISTORY_LENGTH:] for store in stores] == [last] * 3
    assert {current(store) for store in stores} == {last[-1]}
    assert sorted(id_ for store in stores for id_ in policy_heads.head_of(store.table).offers) == sorted(
        stores[0].versions().packed
    )


def test_a_version_counts_only_when_all_its_pieces_are_there_and_right(stores):
    one, two, three = stores
    id_ = apply(one, f"default = 'deny' # {Random(0).randbytes(130_000).hex()}")
    for piece in (None, msgpack.packb(7), msgpack.packb(bytes(60_000))):
        hear(two, one, lambda records, piece=piece: records | {(policy_heads.PIECE, f"{id_}/1"): piece})
    hear(two, one, lambda records: records | {(policy_heads.PIECE, f"{id_}/3"): msgpack.packb(b"more")})
    for head in (7, {"cluster": "ours", "has": [[], "x"], "offers": [None, "1-"]}):
        hear(two, one, lambda records, head=head: records | {(policy_heads.HEAD, ""): msgpack.packb(head)})
    assert current(two) is None
    hear(two, one)
    hear(two, one, lambda _: {})  # its author has gone
    hear(three, two)
    assert (current(three), three.table.policy.access().policy.default) == (id_, "deny")


def test_a_joining_hosts_policy_does_not_replace_the_clusters(stores):
    member, newcomer, _ = stores
    for _ in range(3):
        own = apply(
            Store(newcomer.view, newcomer.table, newcomer.security, newcomer.path, "another"), "default = 'allow'"
        )
    settle(stores)
    assert (current(member), current(newcomer)) == (None, own)
    id_ = apply(member, "default = 'deny'")
    settle(stores)
    assert {current(store) for store in stores} == {id_}


def test_the_switch_itself_refuses_failing_tests_and_lost_updates(stores):
    with pytest.raises(SwitchError, match="line 1, column 1: this test expects deny"):
        apply(stores[0], "[[test]]\nto.port = 1\nexpect = 'deny'")
    apply(stores[0], "")
    with pytest.raises(SwitchError, match="meanwhile"):
        stores[0].apply("", after=None, cutting=False, user="", note="")


def test_another_users_file_is_no_policy(stores, monkeypatch):
    apply(stores[0], "")
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    with pytest.raises(SwitchError, match="another user"):
        stores[0].restore()


def arrived(service, party, tags):
    data = connection.Sender(os.urandom).write(RING, service, party.address, 1, service.vip, service.port, tags, party)
    return connection.verify(data, RING, service, Windows()).party


def test_the_longest_attributes_travel():
    party = Party("n" * 200, pack("fd00::1"), (("k", "v" * 1022),), 2**32 - 2, "u" * 256, "h" * 255)
    assert arrived(row(), party, party.tags) == party
    sent = GOOD._replace(tags=party.tags, party=party)
    assert datagram.verify(datagram.encode(sent, RING), RING, LIFE, Windows()) == sent


def test_an_outside_address_is_no_identity():
    for address in (row().vip, pack("2001:db8::1")):
        assert arrived(row(), outsider(address), (("group", "1"),)) == outsider(address)
        with pytest.raises(Misdirected):
            arrived(row(alone=True), outsider(address), ())


def test_attributes_of_the_wrong_form_are_refused():
    good = [False, bytes(16), 0, "", "", ""]
    assert parse_party(msgpack.packb([*good, "of a later version"]), ()).uid == 0
    for wrong in (7, good[:5], *([*good[:at], b"x", *good[at + 1 :]] for at in range(6))):
        with pytest.raises(MalformedHeader):
            parse_party(msgpack.packb(wrong), ())


def test_a_failed_save_refuses_a_local_policy_but_enforces_a_received_one(stores):
    one, two, _ = stores
    apply(two, "")
    hear(one, two)
    os.mkdir(f"{two.path}.new")
    with pytest.raises(OSError):
        apply(two, "default = 'allow'")
    assert two.table.policy.access().policy.default == "group"
    id_ = apply(one, "default = 'deny'")
    hear(two, one)
    hear(two, one, lambda _: {})
    assert current(two) == two.versions().current == id_
    assert policy_heads.head_of(two.table).failure.id == id_
    assert not two.catch_up()
    os.rmdir(f"{two.path}.new")
    assert two.catch_up()
    assert (history.load(two.path).current, policy_heads.head_of(two.table).failure) == (id_, None)


def test_a_full_run_directory_does_not_keep_the_previous_policy_in_force(stores):
    one, two, _ = stores
    os.mkdir(f"{two.view.run_dir.state}/policy.json.new")
    id_ = apply(one, "default = 'deny'")
    with pytest.raises(OSError):
        hear(two, one)
    assert two.table.policy.access().policy.default == "deny"
    assert (current(two), policy_heads.head_of(two.table).failure.id) == (None, id_)


def test_the_switch_itself_refuses_unknown_keys(stores):
    with pytest.raises(SwitchError, match="unknown key 'defualt'"):
        apply(stores[0], "defualt = 'deny'")


def conflicts(stores):
    settle(stores)
    return {tuple(policy_heads.head_of(store.table).overruled) for store in stores}


@pytest.mark.parametrize("lead", [1, HISTORY_LENGTH + 2])
def test_the_last_version_of_the_losing_side_is_kept_and_reported_until_the_next_apply(stores, lead):
    one, two, three = stores
    apply(one, "# common")
    assert conflicts(stores) == {()}
    apply(one, "# replaced on purpose")
    loser = apply(one, "default = 'deny'")
    for number in range(2 + lead):
        apply(two, f"# {number}")
    assert conflicts(stores) == {(loser,)}
    assert history.load(three.path).version(loser).text == "default = 'deny'"
    apply(three, "# resolved")
    assert conflicts(stores) == {()}


def test_being_away_or_applying_the_same_text_is_no_conflict(stores):
    one, two, _ = stores
    apply(one, "# same")
    apply(two, "# same")
    assert conflicts(stores) == {()}
    for number in range(2 * HISTORY_LENGTH):
        apply(one, f"# {number}")
    assert conflicts(stores) == {()}


def test_malformed_additions_to_heads_and_versions_are_not_used(stores):
    one, two, _ = stores
    record = {"cluster": "ours", "has": [], "offers": [], "overruled": 7, "failure": [1, 2], "cut": ["x", "y", 3]}
    hear(two, one, lambda _: {(policy_heads.HEAD, ""): msgpack.packb(record)})
    assert policy_heads.head_of(two.table, "a") == policy_heads.Head("ours", [], [], [])
    many = record | {"has": [f"{number}-{'0' * 12}" for number in range(1, 99)]}
    hear(two, one, lambda _: {(policy_heads.HEAD, ""): msgpack.packb(many)})
    assert policy_heads.head_of(two.table, "a").has == many["has"][-20:]
    for ancestors in (7, ["x"]):
        with pytest.raises(ValueError, match="ancestors"):
            Version.unpack(Version(1, "", False, "", "", "", "", ancestors).pack())


def test_when_a_starting_host_is_synced():
    old, new = "1-" + "f" * 12, "2-" + "0" * 12
    assert not is_synced(new, [], tried_all=True)
    assert not is_synced(None, [PeerVersion(old, False)], tried_all=True)
    assert not is_synced(old, [PeerVersion(old, False), PeerVersion(new, True)], tried_all=True)
    assert not is_synced(old, [PeerVersion(old, True)], tried_all=False)
    assert is_synced(old, [PeerVersion(old, True)], tried_all=True)
    assert is_synced(new, [PeerVersion(old, False), PeerVersion(None, False)], tried_all=False)
