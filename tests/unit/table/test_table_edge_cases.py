"""The table with missing files, stale writers and full rings."""

import os
from contextlib import closing

import lmdb
import pytest

from appswitch.model.address import pack
from appswitch.model.cluster.host_addresses import RealAddresses
from appswitch.model.containers.container import Container
from appswitch.model.identity import Claim, Identity
from appswitch.model.service import TCP
from appswitch.table import changes, redirects, store
from appswitch.table.cluster.record_index import HOST_ADDRESSES
from appswitch.table.cluster.records import MAX_VALUE_SIZE
from appswitch.table.codec import pack as encode
from appswitch.table.connections import ends
from appswitch.table.containers import blocked_hosts
from appswitch.table.outside.hosts_file import HostsFile
from appswitch.table.telemetry import dns_names
from unit.header.identities import CLIENT, row

ADDRESS = pack("192.0.2.7")
WEB = Identity("web", CLIENT, (), 0)


@pytest.fixture
def table(tmp_path):
    with closing(store.Table(str(tmp_path / "table"))) as table:
        yield table


def test_a_damaged_table_is_not_taken_for_a_full_disk(tmp_path):
    (tmp_path / "data.mdb").write_bytes(b"damaged!" * 4096)
    with pytest.raises(lmdb.InvalidError):
        store.make(str(tmp_path))


def test_a_listeners_former_program_cannot_overwrite_its_row(table):
    table.put_service(row(program=5))
    table.put_service(row(program=6), takes_over=True)
    table.put_service(row(program=5))
    assert [each.program for each in table.services()] == [6]


def test_a_record_that_other_hosts_would_refuse_is_not_written(table):
    with pytest.raises(ValueError, match="no record can be"):
        table.records.put("note", "key", bytes(MAX_VALUE_SIZE))
    assert table.records.get("note", "key") is None


def test_a_stuck_watcher_times_out_and_a_dead_one_is_not_awaited(tmp_path):
    watched = str(tmp_path), changes.ACCESS
    watcher = changes.Watcher(*watched)
    changes.wake(*watched)
    assert not changes.wait_until_handled(*watched, timeout=0)
    os.close(watcher.fd)
    assert changes.wait_until_handled(*watched, timeout=0)


def test_another_hosts_address_is_not_redirected_for_plain_containers_or_once_claimed(table):
    def find(container=None):
        return redirects.find(table, WEB, container, ADDRESS, 80, TCP)

    table.records.apply("far", {(HOST_ADDRESSES, ""): encode(RealAddresses("far", [ADDRESS], [], []).value())})
    table.apply_host_claims("far", {CLIENT: [Claim("web", CLIENT, 0, host="far")]})
    assert find().host == "far"
    assert redirects.server_address(table, WEB, ADDRESS) == CLIENT
    assert find(Container("id", "", "", None, plain=True)) is None
    table.set_claims(ADDRESS, [Claim("db", ADDRESS, 0)])
    assert find() is None
    assert redirects.server_address(table, WEB, ADDRESS) == ADDRESS


def test_a_blocked_node_is_avoided_and_reported_until_it_answers(table):
    blocked = blocked_hosts.BlockedHosts(table)
    blocked.add("far")
    assert ("far" in blocked, blocked.should_try("far"), blocked_hosts.recent(table, 0)) == (True, False, ["far"])
    blocked.discard("far")
    assert ("far" in blocked, blocked.should_try("far"), blocked_hosts.recent(table, 0)) == (False, True, [])


def test_the_most_recent_ends_are_selected(tmp_path, monkeypatch):
    known = ends.SocketRecords(str(tmp_path / "ends"), 0, set)
    for cookie, program in enumerate([1, 2, 1, 1, 3], start=1):
        known.add(ends.SocketRecord(cookie, program, ends.TCP, 2, False, (CLIENT, cookie), (ADDRESS, 80)))
    monkeypatch.setattr(ends, "_INITIAL_SLOTS", 2)
    assert [end.cookie for end in known.latest(2)] == [5, 4]
    assert known.newest({1, 2}) == {2, 3, 4}


def test_a_deleted_hosts_file_grants_no_name(tmp_path):
    (path := tmp_path / "hosts").write_text("192.0.2.7 db.example\n")
    hosts = HostsFile(str(path))
    assert hosts.names(ADDRESS) == ["db.example"]
    path.unlink()
    assert hosts.names(ADDRESS) == []


def test_a_name_in_use_survives_a_full_ring(tmp_path):
    writer = dns_names.DnsNameWriter(str(tmp_path))
    for number in range(dns_names._LAYOUT.records + 1):
        writer.add("web", ADDRESS, "db.example")
        writer.add("crawler", number.to_bytes(4), "other.example")
    assert set(dns_names.read_timelines(str(tmp_path))["web", "192.0.2.7"].names) == {"db.example"}


def test_lookups_continue_if_their_names_cannot_be_stored(tmp_path, caplog):
    dns_names.DnsNameWriter(str(tmp_path / "missing")).add("web", ADDRESS, "db.example")
    assert "flows will lack DNS names" in caplog.text
