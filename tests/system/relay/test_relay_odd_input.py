"""Packets and answers that are cut short or too long, and programs that use too many sockets."""

import itertools
import select
import socket
import struct
from contextlib import closing

import dnslib
import pytest

from appswitch.control.channel import codec, messages
from appswitch.dns.inquiries import Send
from appswitch.model.address import pack
from appswitch.model.cluster import refusal_lease
from appswitch.model.cluster.node import LocalNode
from appswitch.model.policy.party import Party
from appswitch.model.service import instance_number
from appswitch.peer.header import datagram as header
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.window import Windows
from appswitch.relay.dns import grants, recent_answers
from appswitch.relay.egress import sockets
from appswitch.relay.other_hosts import socket_queries
from appswitch.relay.other_hosts.remote_conversations import QUERY_NUMBER
from appswitch.relay.packets import fragments, packets
from appswitch.relay.udp.conntrack import capacity
from support.host_addresses import addresses
from support.program import DEADLINE, wait_until
from system.relay import wire
from system.relay.bench import A, B, Bench, datagram

DESTINATION_OPTIONS, NO_NEXT_HEADER = 60, 59


@pytest.fixture
def bench(tmp_path):
    with closing(Bench(tmp_path)) as made:
        yield made


def test_an_extension_header_must_end_within_its_packet():
    options = bytes([NO_NEXT_HEADER, 1]) + bytes(14)
    assert packets.parse(wire.ip(DESTINATION_OPTIONS, options, wire.CLIENT[6], wire.SERVER[6]))
    assert packets.parse(wire.ip(DESTINATION_OPTIONS, options[:-1], wire.CLIENT[6], wire.SERVER[6])) is None


@pytest.mark.parametrize("total", [65535, 65536])
def test_fragments_add_up_to_no_more_than_the_longest_packet(total):
    def fragment(size, flags_and_offset):
        raw = wire.ip(packets.UDP, bytes(size), A, B)
        return packets.parse(raw[:6] + flags_and_offset.to_bytes(2) + raw[8:])

    reassembler = fragments.Reassembler()
    assert reassembler.add(fragment(64000, 0x2000)) is None
    whole = reassembler.add(fragment(total - 20 - 64000, 64000 // 8))
    assert (whole is not None) == (total == 65535)


def test_the_checksum_of_icmpv6_covers_the_addresses():
    source, destination = wire.pack(wire.CLIENT[6]), wire.pack(wire.SERVER[6])
    raw = packets.icmp(source, destination, b"\x81\0\x12\x34ping")
    covered = source + destination + struct.pack("!II", 8, packets.ICMPV6) + raw[40:]
    assert int.from_bytes(covered) % 0xFFFF == 0


@pytest.mark.parametrize("protocol", [packets.UDP, packets.ICMP])
@pytest.mark.security
def test_half_a_header_reaches_nobody(bench, caplog, protocol):
    with bench.attach(A) as client, bench.attach(B) as server:
        for packet in (wire.ip(protocol, b"\3\3\0\1", A, B), whole := datagram(A, 1000, B, 80)):
            client.send(packet)
            bench.turn()
        assert server.recv(100) == whole
    assert not any(record.exc_info for record in caplog.records if record.name.startswith("appswitch"))


def test_a_programs_oldest_outside_socket_gives_way(bench, monkeypatch):
    if (own_address := addresses().get("v4")) is None:
        pytest.skip("this machine has no v4 address")
    monkeypatch.setattr(sockets, "_FIRST_LIMIT", 8)
    monkeypatch.setattr(sockets, "MAX_PER_PROGRAM", 8)
    ports = range(1000, 1001 + capacity(8))
    with bench.attach(A) as client, socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((own_address, 0))
        server.settimeout(DEADLINE)
        for port in ports:
            client.send(datagram(A, port, *server.getsockname()))
            bench.turn()
            assert server.recv(100) == b"payload"
        remaining = [each.port for each in bench.relay._udp._egress._egress_sockets.all()]
    assert remaining == list(ports[-9:])
    assert bench.stats["udp_evicted"] == len(ports) - 9 > 0


def test_an_answer_that_is_cut_short_grants_nothing_and_is_not_reused():
    reply = dnslib.DNSRecord.question("example.test").reply()
    reply.add_answer(*dnslib.RR.fromZone("example.test. 60 A 192.0.2.1"))
    whole = bytes(reply.pack())
    assert grants._addresses_to_grant("example.test", whole)
    assert recent_answers.samples_needed(whole) == 1
    assert grants._addresses_to_grant("example.test", whole[:-1]) == []
    assert recent_answers.samples_needed(whole[:-1]) == 0


class OtherRelay:
    """Another member's relay, whose program A sends to program B."""

    EPOCH = b"another!"
    KEYS = (bytes(32),)

    def __init__(self, bench, sock):
        self._bench = bench
        self._sock = sock
        self._counters = itertools.count(1)
        codec.send(bench.control, messages.SetNode(LocalNode("b", "127.0.0.1", keys=self.KEYS)))
        bench.turn()

    def send(self, kind, payload):
        address, epoch = self._bench.relay._udp._relays.endpoint
        counter = next(self._counters)
        sent = header.Datagram(
            kind,
            0,
            epoch,
            self.EPOCH,
            counter,
            instance_number(1),
            pack(A),
            pack(B),
            1000,
            80,
            (),
            payload,
            Party("", pack(A)),
        )
        self._sock.sendto(header.encode(sent, KeyRing(self.KEYS)), address)
        self._run_until(lambda: self._bench.stats["udp_arrived"] == counter)

    def receive(self):
        self._run_until(lambda: select.select([self._sock], [], [], 0)[0])
        return header.verify(self._sock.recv(2000), KeyRing(self.KEYS), self.EPOCH, Windows())

    def _run_until(self, condition):
        wait_until(lambda: self._bench.turn() or condition(), lambda: f"the relay: {self._bench.stats}")


@pytest.fixture
def other_relay(bench):
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        yield OtherRelay(bench, sock)


@pytest.mark.parametrize(("payload", "counted"), [(socket_queries.MARKER, 1), (refusal_lease.MARKER, 1), (b"", 0)])
def test_another_hosts_malformed_query_gets_no_answer(bench, other_relay, payload, counted):
    other_relay.send(header.ASK, payload)
    other_relay.send(header.ASK, valid := QUERY_NUMBER.pack(7))
    assert other_relay.receive().payload == valid + bytes([header.NOBODY])
    assert bench.stats["udp_malformed"] == counted


def test_a_client_on_another_host_learns_that_the_port_was_closed(bench, other_relay):
    with bench.attach(B) as server:
        other_relay.send(header.DATA, b"request")
        server.send(packets.unreachable(packets.parse(server.recv(100)), packets.Reason.PORT))
        assert other_relay.receive().kind == header.NOBODY


def test_two_open_queries_to_a_gateway_never_share_a_number(bench):
    """The relay is in no cluster, so nothing is sent."""

    def ask(attempt):
        gateway = socket.AF_INET, (("", 0), bytes(8))
        return bench.relay._udp.gateways.ask(Send(attempt, gateway, b"", over_tcp=False), pytest.fail)

    with closing(ask(1)), pytest.raises(OSError, match="too many questions"):
        ask(1 + (1 << 16))
    ask(1 + (1 << 16)).close()
