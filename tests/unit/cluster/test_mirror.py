"""Between a table and the replica: own rows go out, others' come in, and a new router takes over without a blink."""

import logging
import select

from appswitch.cluster import mirror as module
from appswitch.cluster import rows
from appswitch.cluster.ring import Ring
from appswitch.model.address import pack
from appswitch.model.identity import Claim
from appswitch.model.service import PeerEndpoint
from appswitch.table import codec
from appswitch.table.cluster import poke
from unit.cluster.mirrors import CLIENT, VIP, hosts, row

__all__ = ["hosts"]


def test_rows_and_claims_arrive_as_they_are_written(hosts):
    a, b = hosts
    a.table.put_service(row())
    a.table.put_program(1, {})
    a.table.set_claims(VIP, [Claim("web", VIP, 1000)])
    b.hear(a.mirror.publish_changes([codec.service_key(row()), VIP]))
    assert b.table.lookup(VIP, 80)[0] == [row(host="a", listener="", cookie=0)]
    assert b.table.vip_of("web") == VIP
    assert b.mirror.programs["a"] == 1
    assert a.mirror.publish_changes([codec.service_key(row()), VIP]) == []  # nothing new
    a.table.delete_services([row()])
    a.table.set_claims(VIP, [])
    b.hear(a.mirror.publish_changes([codec.service_key(row()), VIP]))
    assert b.table.lookup(VIP, 80) == ([], False)
    assert b.table.vip_of("web") is None
    assert b.refused == 0


def test_an_unnamed_program_is_not_broadcast_until_the_count_is_due(hosts):
    a, b = hosts
    a.table.put_program(1, {})
    a.table.set_claims(CLIENT, [Claim(None, CLIENT, 1000)])
    assert a.mirror.publish_changes([CLIENT]) == a.mirror.publish_all() == []
    b.hear(a.mirror.publish_program_count())
    assert b.mirror.programs["a"] == 1
    assert a.mirror.publish_program_count() == []


def test_keys_reach_other_hosts_by_broadcast_and_by_state_sync(hosts):
    a, b = hosts
    ring = Ring.initial(bytes(32))
    b.hear(a.mirror.set_ring(ring))
    assert b.rings == [ring]
    later = ring.add(bytes(range(32)))
    a.mirror.set_ring(later)
    assert a.mirror.publish_all() == []
    a.sync(b)
    assert b.rings == [ring, later]
    b.mirror.gone("a")
    b.write()
    assert b.mirror.rings == {"a": later}, "kept: what it has does not change while it is away"
    assert b.refused == 0


def test_a_full_comparison_publishes_unnotified_changes(hosts):
    a, b = hosts
    for n in range(3):
        a.table.put_service(row(n))
    b.hear(a.mirror.publish_all())
    assert b.remote() == [("a", 0), ("a", 1), ("a", 2)]
    a.table.delete_services([row(1)])
    b.hear(a.mirror.publish_all())
    assert b.remote() == [("a", 0), ("a", 2)]
    assert a.mirror.publish_all() == []


def test_host_local_rows_are_not_published(hosts):
    a, b = hosts
    a.table.put_service(row(1, alone=True))
    a.table.put_service(row(2, epoch=b"", real=("127.0.0.1", 5)))
    a.table.set_claims(CLIENT, [Claim(None, CLIENT, 1000)])
    b.hear(a.mirror.publish_all())
    b.hear(a.mirror.publish_changes([codec.service_key(row(1)), CLIENT]))
    assert b.remote() == []
    assert b.table.names_of(CLIENT) is None


def test_a_notification_about_a_remote_row_publishes_nothing(hosts):
    a, b = hosts
    b.table.put_service(row(7))
    a.hear(b.mirror.publish_all())
    (theirs,) = a.table.all_services()
    assert a.mirror.publish_changes([codec.service_key(theirs), b"junk", b""]) == []


def test_many_rows_are_written_in_batches(hosts, monkeypatch):
    a, b = hosts
    monkeypatch.setattr(module, "BATCH_SIZE", 10)
    for n in range(35):
        a.table.put_service(row(n))
    a.mirror.publish_all()
    b.mirror.merge(a.mirror.replica.states())
    turns = 1
    while b.mirror.write():
        turns += 1
    assert turns == 4
    assert len(b.remote()) == 35


def test_rows_of_a_departed_host_are_removed(hosts):
    a, b = hosts
    a.table.put_service(row())
    a.table.set_claims(VIP, [Claim("web", VIP, 1000)])
    b.hear(a.mirror.publish_all())
    b.mirror.gone("a")
    b.write()
    assert b.table.lookup(VIP, 80) == ([], False)
    b.mirror.alive("a")
    b.write()
    assert len(b.table.lookup(VIP, 80)[0]) == 1


def test_a_relay_endpoint_is_added_and_removed_with_its_host(hosts):
    a, b = hosts
    place = PeerEndpoint(("10.0.0.1", 5), b"12345678")
    a.table.set_relay("", place)
    b.hear(a.mirror.publish_changes([]))
    assert b.table.relay("a") == place
    b.start(2)  # a new router
    b.mirror.drop_inherited()
    b.write()
    assert b.table.relay("a") is None
    b.mirror.alive("a")
    b.sync(a)
    assert b.table.relay("a") == place
    a.table.set_relay("", None)
    b.hear(a.mirror.publish_changes([]))
    assert b.table.relay("a") is None
    assert b.mirror.programs["a"] == 0
    a.table.set_relay("", place)
    b.hear(a.mirror.publish_all())
    b.mirror.gone("a")
    b.write()
    assert b.table.relay("a") is None


def test_a_new_router_takes_over_rows_without_a_gap(hosts):
    """What is right stays, what changed meanwhile follows at the first sync."""
    a, b = hosts
    for n in range(3):
        a.table.put_service(row(n))
    a.table.set_claims(VIP, [Claim("web", VIP, 1000)])
    b.hear(a.mirror.publish_all())
    b.start(2)
    assert b.remote() == [("a", 0), ("a", 1), ("a", 2)]
    a.table.delete_services([row(1)])
    a.table.set_claims(VIP, [])
    a.table.set_claims(pack("10.1.1.1"), [Claim("db", pack("10.1.1.1"), 1000)])
    a.mirror.publish_all()
    b.mirror.alive("a")
    b.write()
    assert len(b.remote()) == 3  # not known yet
    b.sync(a)
    assert b.remote() == [("a", 0), ("a", 2)]
    assert b.table.vip_of("web") is None
    assert b.table.vip_of("db") == pack("10.1.1.1")
    assert b.mirror.replica.epoch > 2 << 32


def test_stale_rows_of_unknown_hosts_are_dropped(hosts):
    a, b = hosts
    a.table.put_service(row())
    b.hear(a.mirror.publish_all())
    b.start(2)
    b.write()
    assert len(b.remote()) == 1
    b.mirror.drop_inherited()
    b.write()
    assert b.remote() == []


def test_a_router_that_lost_its_epoch_supersedes_its_old_rows(hosts):
    a, b = hosts
    a.table.put_service(row(1))
    b.hear(a.mirror.publish_all())
    a.table.set_epoch(0)  # as after a restart of the whole switch
    a.table.delete_services([row(1)])
    a.table.put_service(row(2))
    a.start(0)
    a.mirror.alive("b")
    for _ in range(2):
        a.sync(b)
    assert b.remote() == [("a", 2)]
    assert a.table.epoch() == a.mirror.replica.epoch


def test_invalid_rows_are_refused_and_valid_ones_accepted(hosts):
    a, b = hosts
    good, bad = rows.service_key(row(1)), rows.service_key(row(2))
    effects = a.mirror.replica.change({good: rows.service_value(row(1)), bad: b"junk", b"?": b"of a later version"})
    b.hear(effects.broadcasts)
    assert b.remote() == [("a", 1)]
    assert b.refused == 1


def test_a_losing_claim_is_logged_on_its_own_host(hosts, caplog):
    a, b = hosts
    a.table.set_claims(VIP, [Claim("web", VIP, 1000)])
    b.table.set_claims(VIP, [Claim("web", VIP, 1001)])
    with caplog.at_level(logging.WARNING, "appswitch.router"):
        b.hear(a.mirror.publish_all())
        a.hear(b.mirror.publish_all())
    (record,) = caplog.records
    assert "web of user 1001 is held by web of user 1000 on host a" in record.getMessage()


def test_records_come_and_go_with_their_host_and_wake_watchers(hosts):
    a, b = hosts
    a.sync(b)
    watcher = b.table.records.watch("note")
    for value in ([1], None, [2]):
        assert not select.select([watcher.fd], [], [], 0)[0]
        a.table.records.put("note", "key/x", value)
        b.hear(a.mirror.publish_changes([poke.RECORDS]))
        assert b.table.records.get("note", "key/x", "a") == value
        assert select.select([watcher.fd], [], [], 0)[0]
        watcher.clear()
    watcher.close()
    b.hear(a.mirror.replica.change({b"rnote/bad": b"\xc1"}).broadcasts)
    assert (b.refused, b.table.records.of_kind("note")) == (1, [("a", "key/x", [2])])
    b.start(2)
    b.mirror.gone("a")
    b.write()
    assert b.table.records.of_kind("note") == []


def test_a_restricted_mirror_exchanges_nothing_that_a_connection_needs(hosts):
    a, b = hosts
    a.mirror.restrict({"policy"})
    for host in hosts:
        host.table.put_service(row())
        host.table.set_relay("", PeerEndpoint(("10.0.0.1", 9), b"12345678"))
        for kind in ("policy", "gateway"):
            host.table.records.put(kind, "", 1)

    def exchanged():
        a.hear(b.mirror.publish_all())
        b.hear(a.mirror.publish_all())
        return [
            (bool(one.remote()), bool(one.table.relay(other.name)), len(one.table.records.of_host(other.name)))
            for one, other in ((a, b), (b, a))
        ]

    assert exchanged() == [(False, False, 1)] * 2
    a.mirror.unrestrict(["b"])
    assert exchanged() == [(True, True, 2)] * 2


def test_a_row_that_does_not_fit_is_retried_and_blocks_no_other(hosts, monkeypatch):
    def no_room(*_):
        raise OSError(28, "No space left on device")

    a, b = hosts
    b.table.put_service(row())
    b.table.records.put("policy", "", 1)
    with monkeypatch.context() as patch:
        patch.setattr(a.table.records, "apply_all", no_room)
        a.hear(b.mirror.publish_all())
    assert (a.remote(), a.mirror.is_written) == ([("b", 1)], False)
    a.mirror.retry()
    a.write()
    assert (a.table.records.get("policy", "", "b"), a.mirror.is_written) == (1, True)
