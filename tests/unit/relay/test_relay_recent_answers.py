"""Which DNS answers the relay reuses, for whom, and for how long."""

import errno
from collections import Counter
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock, NonCallableMock

import dnslib
import pytest

from appswitch.control.channel import messages
from appswitch.dns import answers, upstream
from appswitch.dns import message as dns
from appswitch.linux import features
from appswitch.linux.events.timers import Timers
from appswitch.linux.network import device
from appswitch.model.address import pack
from appswitch.model.containers import detours
from appswitch.model.containers.container import DOCKER_DNS, Attachment, Container
from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import Identity
from appswitch.model.options.proxy import NO_PROXIES
from appswitch.model.routing import granting
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.queries import DnsQueries
from appswitch.relay.dns.recent_answers import MAX_ANSWERS, SAMPLES, AnswerStore
from appswitch.relay.dns.resolvers import Resolvers
from appswitch.relay.dns.server import DnsServer
from appswitch.relay.egress.gateways import DatagramGateways
from appswitch.relay.packets import packets
from appswitch.relay.relay import Relay
from appswitch.table.outside.grant_writer import GrantWriter
from appswitch.table.store import Table
from appswitch.table.telemetry import dns_names

NEIGHBOUR, OUTSIDE = "10.9.0.2", "192.0.2.53"


def query(name="db.test", ident=1):
    record = dnslib.DNSRecord.question(name)
    record.header.id = ident
    return bytes(record.pack())


def answer(message, addresses, ttl=600, **header):
    reply = dnslib.DNSRecord.parse(message).reply()
    for address in addresses:
        reply.add_answer(dnslib.RR(reply.q.qname, ttl=ttl, rdata=dnslib.A(address)))
    for name, value in header.items():
        setattr(reply.header, name, value)
    return bytes(reply.pack())


class Scene:
    """The relay's DNS with a real table. Its servers give `self.answer` at once, and count the queries in `asked`."""

    def __init__(self, table):
        self.table, self.now, self.asked, self.host_file = table, 100.0, 0, 1
        self.answer = lambda message: answer(message, [f"10.1.0.{self.asked}"])
        self.resolvers = Mock(**{"submit.side_effect": self._serve, "submit_to_host.side_effect": self._serve})
        self.gateways = DatagramGateways(table, Mock())
        self.resolvers.watch_gateways = Resolvers(Mock(), Mock(), Mock(), self.gateways, Mock()).watch_gateways
        decide = partial(answers.decide, domain="appswitch", virtual_range="100.64.0.0/10")
        self.queries = DnsQueries(
            Timers(lambda: self.now),
            Mock(**{"addresses.return_value": None}),
            table,
            self.resolvers,
            Mock(),
            decide,
            DnsFilter(table, Mock(), list, "all"),
            SimpleNamespace(search=(), search_domains=list, refresh=lambda: self.host_file, extend_timeout=list),
        )

    def _serve(self, message, *arguments):
        self.asked += 1
        next(each for each in arguments if callable(each))(self.answer(message))

    def container(self, number=1, resolvers=(DOCKER_DNS,), detour="", allowed="", **fields):
        attachments = (Attachment(f"10.9.0.{number}", 24, "net"),)
        box = EngineNamespace(number, f"c{number}", pack(f"100.64.0.{number}"), (), attachments, detour=detour)
        self.table.engine_namespaces.put(number, box)
        return SimpleNamespace(
            id=number,
            grantee=number,
            identity=None,
            proxies=NO_PROXIES,
            by_gateway=False,
            container=Container("id", "", "", None, resolvers, number, engine_first=True, **fields),
            engine_first=True,
            has_engine_names=True,
            expected_names={},
            aliases={},
            outside_aliases={},
            restriction=granting.restriction(allowed, False),
            enforces_allow_list=bool(allowed),
        )

    def ask(self, asker, server=DOCKER_DNS, ident=1):
        """Return the addresses of the answer, as the relay obtains it."""
        message, got = query(ident=ident), []
        if reused := self.queries.reuse(message, asker, pack(server)):
            got.append(reused)
        else:
            self.queries.resolve(message, asker.id, asker, pack(server), False, got.append)
        record = dnslib.DNSRecord.parse(*got)
        assert record.header.id == ident
        return " ".join(str(each.rdata) for each in record.rr)

    def is_reused(self, asker, server=DOCKER_DNS):
        before = self.asked
        self.ask(asker, server)
        self.ask(asker, server)
        return {1: True, 2: False}[self.asked - before]


@pytest.fixture
def scene(tmp_path):
    table = Table(str(tmp_path / "table"))
    yield Scene(table)
    table.close()


def test_a_containers_answer_is_reused_for_one_second(scene):
    client = scene.container()
    assert scene.ask(client) == "10.1.0.1"
    scene.now += 0.99
    assert scene.ask(client, ident=2) == "10.1.0.1"
    scene.now += 0.01
    assert [scene.ask(client), scene.ask(client)] == ["10.1.0.2"] * 2


def test_an_answer_belongs_to_one_container_and_one_server(scene):
    one, other = scene.container(1, [DOCKER_DNS, OUTSIDE]), scene.container(3)
    for _ in range(2):
        assert [scene.ask(one), scene.ask(other), scene.ask(one, OUTSIDE)] == ["10.1.0.1", "10.1.0.2", "10.1.0.3"]


def test_a_change_ends_reuse_even_of_an_answer_that_is_on_its_way(scene):
    client = scene.container()
    assert scene.is_reused(client)
    scene.table.put_program(7, {})
    assert scene.is_reused(client)
    scene.host_file += 1
    assert scene.is_reused(client)

    def change_and_answer(message):
        scene.table.put_program(8, {"asked": scene.asked})
        scene.queries.reuse(query("other.test"), client, None)
        return answer(message, ["10.1.0.1"])

    scene.now, scene.answer = scene.now + 1, change_and_answer
    assert not scene.is_reused(client)


def test_new_tags_and_the_end_of_a_program_end_reuse(scene, monkeypatch):
    client = scene.container()
    server = Mock(_queries=scene.queries)
    server.forget_answers = partial(DnsServer.forget_answers, server)
    server.detach = partial(DnsServer.detach, server)
    relay = Mock(_dns=server)
    monkeypatch.setattr("appswitch.control.channel.codec.send", Mock())
    assert scene.is_reused(client)
    Relay._handle_message(relay, messages.SetTags(client.id, (), 1))
    assert scene.is_reused(client)
    Relay._stop_serving(relay, Mock(dns_sockets=()))
    assert scene.is_reused(client)


@pytest.mark.parametrize(
    ("options", "server"),
    [
        ({"allowed": "db.test"}, DOCKER_DNS),
        ({"detour": detours.FIREWALL}, DOCKER_DNS),
        ({"detour": detours.NET_ADMIN}, DOCKER_DNS),
        ({"detour": detours.NETWORK_POLICY}, DOCKER_DNS),
        ({"is_own_upstream": True}, DOCKER_DNS),
        ({"resolvers": ["127.0.0.1"]}, "127.0.0.1"),
        ({"resolvers": [NEIGHBOUR]}, NEIGHBOUR),
        ({}, OUTSIDE),  # the policy decides on each query to a server that the container has chosen
    ],
)
def test_rules_and_servers_that_must_see_each_query(scene, options, server):
    assert scene.is_reused(scene.container(2))
    assert not scene.is_reused(scene.container(**options), server)


@pytest.mark.parametrize("fields", [{"rcode": dns.NXDOMAIN}, {"rcode": dns.REFUSED}, {"tc": 1}, {"ttl": 0}])
def test_errors_and_answers_that_may_not_be_cached(scene, fields):
    scene.answer = partial(answer, addresses=["10.1.0.1"] * ("ttl" in fields), **fields)
    assert not scene.is_reused(scene.container())


def test_an_answer_without_data_is_reused(scene):
    scene.answer = partial(answer, addresses=[])  # as Docker's for AAAA
    assert scene.is_reused(scene.container())


def test_clients_stay_balanced_by_the_order_of_addresses(scene):
    client, orders = scene.container(), (["10.1.0.1", "10.1.0.2"], ["10.1.0.2", "10.1.0.1"])
    scene.answer = lambda message: answer(message, orders[scene.asked % 2])
    assert [*Counter(scene.ask(client) for _ in range(100)).values(), scene.asked] == [50, 50, SAMPLES]


def test_the_store_is_bounded():
    store = AnswerStore()
    store.put(1, None, bytes(dns.CLASSIC_UDP_SIZE + 1), b"answer", (0, 1), ())
    store.put(1, None, b"query", bytes(dns.EDNS_SIZE + 1), (0, 1), ())
    assert not store
    for number in range(MAX_ANSWERS + 1):
        store.put(number, None, b"query", b"answer", (0, 1), ())
    assert 0 < len(store) <= MAX_ANSWERS


def test_a_program_gets_only_what_the_hosts_cache_would_give(scene):
    cache, program = upstream.Cache(), scene.container()
    program.container, program.has_engine_names = None, False
    scene.resolvers.unchanged_until = lambda _query, _asker, _server, now: cache.unchanged_until("key", now)
    assert not scene.is_reused(program)
    cache.put("key", upstream.read(answer(query(), ["10.1.0.1"], ttl=3)), scene.now - 1.5)
    assert scene.is_reused(program)
    scene.now += 0.5  # its TTL counts down
    assert scene.is_reused(program)
    scene.now += 1
    assert not scene.is_reused(program)


@pytest.fixture
def confined(scene):
    """A program with an allow list, whose queries the host's cache would answer."""
    program = scene.container(allowed="db.test")
    program.container, program.has_engine_names, program.engine_first = None, False, False
    scene.resolvers.unchanged_until = lambda _query, _asker, _server, now: now + 1
    return program


def test_a_programs_reused_answers_keep_the_rotation_of_the_hosts_cache(scene, confined):
    orders = (["10.1.0.1", "10.1.0.2"], ["10.1.0.2", "10.1.0.1"])
    scene.answer = lambda message: answer(message, orders[scene.asked % 2])
    assert [*Counter(scene.ask(confined) for _ in range(100)).values(), scene.asked] == [50, 50, SAMPLES]
    for address in orders[0]:
        assert list(scene.table.grants.at(confined.grantee, pack(address)).slots) == ["db.test"]


def test_a_reused_answer_renews_its_grants(scene, confined):
    assert scene.is_reused(confined)
    scene.queries.forget(confined, is_last=True)  # as an eviction would
    assert scene.ask(confined) == "10.1.0.1"
    assert list(scene.table.grants.at(confined.grantee, pack("10.1.0.1")).slots) == ["db.test"]


def test_an_answer_is_not_reused_if_its_grants_cannot_be_stored(scene, confined, monkeypatch):
    assert scene.is_reused(confined)
    monkeypatch.setattr(GrantWriter, "add", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    assert scene.queries.reuse(query(), confined, pack(DOCKER_DNS)) is None


@pytest.mark.security
def test_an_allow_list_sees_each_missing_name(scene, confined):
    scene.answer = partial(answer, addresses=[], rcode=dns.NXDOMAIN)
    assert not scene.is_reused(confined)


def test_an_audit_sees_each_query(scene, confined):
    confined.restriction, confined.enforces_allow_list = granting.restriction("other.test", True), False
    assert not scene.is_reused(confined)


def test_a_failure_is_not_reused_even_if_the_cache_has_an_answer(scene, confined):
    confined.restriction = None
    confined.enforces_allow_list = False
    scene.answer = partial(answer, addresses=[], rcode=dns.SERVFAIL)
    assert not scene.is_reused(confined)


class Device:
    """A container's device at the relay's DNS server. `repeated` counts the replies that were stored packets."""

    def __init__(self, scene):
        self.program = NonCallableMock(**vars(scene.container(resolvers=[OUTSIDE])), kind=device.TUN)
        self.program.identity = Identity("client", pack("100.64.0.1"), (), 0)
        self.server = DnsServer(
            Mock(now=lambda: scene.now),
            scene.table,
            Mock(),
            Mock(),
            scene.queries,
            Mock(),
            scene.table.directory,
            Mock(),
        )
        self.repeated = 0

    def ask(self, name="db.test", ident=1):
        """Return the reply's packet."""
        frame = packets.udp(bytes([10, 9, 0, 1]), 1024 + ident, pack(OUTSIDE)[-4:], 53, query(name, ident))
        if self.server.repeats.answer(self.program, frame):
            self.repeated += 1
        else:
            self.server.on_packet(self.program, packets.parse(frame))
        return self.program.write.call_args.args[0]

    def is_repeated(self, name="db.test"):
        before = self.repeated
        self.ask(name)
        return self.repeated > before

    def warm_up(self):
        assert any(self.is_repeated() for _ in range(3))


@pytest.fixture
def link(scene):
    made = Device(scene)
    yield made
    made.server.close()


@pytest.mark.parametrize("count", [1, 2, 3])
def test_stored_packets_equal_the_replies_without_them(scene, monkeypatch, count):
    def rotated(message):
        return answer(message, [f"10.1.0.{(scene.asked + index) % count}" for index in range(count)])

    scene.answer = rotated
    results = []
    for left_out in (set(), {features.DNS_REPEATS}):
        monkeypatch.setattr(features, "_left_out", left_out)
        scene.asked = 0
        scene.queries.recent.clear()
        link = Device(scene)
        results.append([link.ask(ident=ident) for ident in range(3 * SAMPLES)])
        link.server.close()
        assert link.repeated == 0 if left_out else link.repeated > SAMPLES
    assert results[0] == results[1]


@pytest.mark.security
def test_a_stored_packet_goes_with_its_answer(scene, link):
    changes = [
        lambda: setattr(scene, "now", scene.now + 1),
        lambda: setattr(scene, "host_file", 2),
        lambda: scene.table.put_program(7, {}),
        scene.gateways.reload,
        link.server.forget_answers,
    ]
    for change in changes:
        link.warm_up()
        before = link.ask()
        change()
        assert link.ask() != before


def test_two_names_of_one_address_empty_the_cache_only_once(scene, link):
    link.warm_up()
    scene.answer = partial(answer, addresses=["10.2.0.1"])
    for name in ["one.test", "two.test"] * 2:
        link.ask(name)
    link.warm_up()
    assert not any(link.is_repeated(name) for name in ["one.test", "two.test"] * 2)
    assert link.is_repeated()


def test_answers_with_different_addresses_are_each_recorded(scene, link):
    scene.answer = lambda message: answer(message, ["10.2.0.1", f"10.1.0.{scene.asked}"])
    assert not any(link.is_repeated() for _ in range(2 * SAMPLES))


def test_a_name_is_recorded_again_after_others_have_overwritten_it(scene, link):
    link.warm_up()
    for network in range(20):
        addresses = [f"10.2.{network}.{last}" for last in range(250)]
        scene.queries.recording.record_addresses(link.program, query(), answer(query(), addresses))
    assert ("client", "10.1.0.1") not in dns_names.read(scene.table.directory)
    link.ask()
    assert dns_names.read(scene.table.directory)["client", "10.1.0.1"] == "db.test"
