"""The store of grants, its limits, and the cached decisions that depend on it."""

import contextlib
import errno
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import dnslib
import pytest

from appswitch.dns import addresses, answers
from appswitch.dns import message as dns
from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.routing import granting
from appswitch.model.routing.results import Deny, Direct
from appswitch.model.routing.route import Caller
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.grants import DnsGrants
from appswitch.relay.dns.queries import DnsQueries
from appswitch.table.outside import grant_writer
from appswitch.table.outside.grant_writer import GrantWriter
from appswitch.table.routes import Routes
from appswitch.table.storage import with_prefix
from appswitch.table.store import Table

pytestmark = pytest.mark.security

A, B = pack("192.0.2.1"), pack("192.0.2.2")


@pytest.fixture
def table(tmp_path):
    with contextlib.closing(Table(str(tmp_path / "table"))) as opened:
        yield opened


def names(table, program, address):
    return list(table.grants.at(program, address).slots)


def connect(routes, address, entries="a.test *.b.test", program=1):
    identity = Identity("api", pack("100.64.0.9"), (), 0)
    return routes.connect(Caller(identity, "allow", None, program, granting.restriction(entries, False)), address, 443)


def answer(name, zone):
    reply = dnslib.DNSRecord.question(name).reply()
    reply.add_answer(*dnslib.RR.fromZone(zone))
    return bytes(reply.pack())


def test_each_limit_evicts_the_least_recently_used(table, monkeypatch):
    for limit, value in (("MAX_PER_ADDRESS", 3), ("MAX_PER_PROGRAM", 4), ("SLOTS", 6)):
        monkeypatch.setattr(grant_writer, limit, value)
    writer = GrantWriter(table.grants)
    for name in "abcad":
        writer.add(1, name, [A])
    assert names(table, 1, A) == ["d", "a", "c"]
    writer = GrantWriter(table.grants)  # as after a restart
    for name in "ef":
        writer.add(1, name, [B])
    assert names(table, 1, A) + names(table, 1, B) == ["d", "a", "f", "e"]
    for name in "xyz":  # the program with the most grants makes room
        writer.add(2, name, [A])
    assert names(table, 1, A) + names(table, 2, A) == ["d", "z", "y", "x"]
    assert [table.grants.has_evicted(program) for program in (1, 2)] == [True, False]
    writer.keep_only([2])
    assert table.grants.env.stat()["entries"] == 3


def test_the_names_of_a_full_address_are_read_once_for_each_eviction(table, monkeypatch):
    monkeypatch.setattr(grant_writer, "MAX_PER_ADDRESS", 128)
    evictions = []
    writer = GrantWriter(table.grants, evictions.append)
    for number in range(128):
        writer.add(1, f"old{number}", [A])
    scans = Mock(wraps=with_prefix)
    monkeypatch.setattr("appswitch.table.outside.grants.with_prefix", scans)
    for number in range(12):
        writer.add(1, f"new{number}", [A])
    assert (evictions, scans.call_count) == ([4, 4, 4], 3)
    kept = names(table, 1, A)
    assert (len(kept), kept[0], kept[-1]) == (128, "new11", "old12")


def test_a_grant_outdates_only_the_decisions_that_it_can_change(table):
    writer, routes = GrantWriter(table.grants), Routes(table, DEFAULT_RANGE, list)
    writer.add(1, "a.test", [A])
    (allowed, on_a), (denied, on_b), (_, of_other) = (
        connect(routes, A),
        connect(routes, B),
        connect(routes, B, program=2),
    )
    assert (type(allowed), type(denied)) == (Direct, Deny)
    version = table.version()
    writer.add(1, "x.b.test", [A, B])
    assert [routes.names.use(each.names) for each in (on_a, on_b, of_other)] == [True, False, True]
    assert table.version() == version
    writer.forget(1)
    assert not routes.names.use(on_a.names)


NEVER = "127.0.0.2 0.0.0.0 0.1.2.3 169.254.7.7 fe80::7 224.0.0.251 247.0.0.1 64:ff9b::7f00:1 2002:7f00:1::"
PRIVATE = "10.0.0.1 100.64.7.7 172.31.0.1 192.168.0.1 fd00::1 64:ff9b::a00:1 2002:a00:1::"


def test_which_addresses_a_name_grants(table):
    writer, routes = GrantWriter(table.grants), Routes(table, DEFAULT_RANGE, list)
    table.trust.put(b"authority", {"203.0.113.5": "member"})
    never, private, public = [*NEVER.split(), "203.0.113.5"], PRIVATE.split(), ["172.32.0.1", "2001:db8::1"]
    writer.add(1, "x.b.test", map(pack, never + private + public))

    def granted(entries):
        return [each for each in never + private + public if type(connect(routes, pack(each), entries)[0]) is Direct]

    assert (granted("*.b.test"), granted("x.b.test")) == (public, private + public)


def test_an_answer_grants_only_the_addresses_of_its_question():
    zone = "other.test 1 A 192.0.2.2\nc.test 1 A 192.0.2.1\nB.test 1 CNAME C.test.\na.test 1 CNAME b.test."
    assert addresses.of_answer(answer("A.test", zone)) == [A]
    assert addresses.of_answer(answer("a.test", "a.test 1 CNAME b.test.\nb.test 1 CNAME a.test.")) == []
    assert addresses.of_answer(answer("a.test", "other.test 1 A 192.0.2.2\na.test 1 CH A 192.0.2.1")) == []
    failed = bytearray(answer("a.test", "a.test 1 A 192.0.2.1"))
    failed[3] |= dns.SERVFAIL
    assert addresses.of_answer(bytes(failed)) == []
    looping = answer("a.test", "a.test 1 CNAME a.test.")
    with pytest.raises(dns.MalformedDns):
        addresses.of_answer(looping[:-2] + dns.pointer(len(looping) - 2))


def test_an_answer_follows_its_grant_and_fails_without_it(table, monkeypatch):
    table.put_program(1, {"options": {"egress_allow": "a.test"}})
    grants, message, seen = (
        DnsGrants(Mock(), table, DEFAULT_RANGE, Mock()),
        answer("a.test", "a.test 1 A 192.0.2.1"),
        [],
    )
    grants.grant_and_deliver(1, 1, "a.test", message, lambda _: seen.append(names(table, 1, A)), message)

    def full(*_):
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(GrantWriter, "add", full)
    for program in (1, 2):
        grants.grant_and_deliver(
            program, program, "a.test", message, lambda reply: seen.append(dns.rcode(reply)), message
        )
    assert seen == [["a.test"], dns.SERVFAIL, dns.NOERROR]


def test_a_program_with_a_list_gets_no_outside_answer_until_it_is_attached(table):
    table.put_program(1, {"options": {"egress_allow": "a.test"}})
    resolvers, seen = Mock(), []
    dns_filter = DnsFilter(table, Mock(), list, "all")
    decide = partial(answers.decide, domain="appswitch", virtual_range=DEFAULT_RANGE)
    directory = Mock(**{"addresses.return_value": None})
    resolver_file = SimpleNamespace(search=(), search_domains=list, extend_timeout=list)
    queries = DnsQueries(Mock(), directory, table, resolvers, Mock(), decide, dns_filter, resolver_file)
    for program in (1, 2):
        queries.resolve(bytes(dnslib.DNSRecord.question("b.test").pack()), program, None, None, False, seen.append)
    assert [dns.rcode(each) for each in seen] == [dns.SERVFAIL]
    assert [call.args[1] for call in resolvers.submit.call_args_list] == [2]


def test_a_namespace_keeps_its_grants_across_a_restart_when_its_first_program_has_exited(table):
    writer = GrantWriter(table.grants)
    for program in (1, 2):
        writer.add(program, "a.test", [A])
    table.put_program(3, {"grantee": 1})
    DnsGrants(Mock(), table, DEFAULT_RANGE, Mock())
    assert (names(table, 1, A), names(table, 2, A)) == (["a.test"], [])
