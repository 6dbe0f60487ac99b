"""Asking other hosts who takes a datagram: without sockets, devices or a clock."""

import socket
import struct
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from appswitch.control.channel.messages import AttachDevice
from appswitch.linux.events.timers import Timers
from appswitch.linux.network import device
from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.policy.verdict import Access
from appswitch.model.service import UDP, PeerEndpoint
from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram
from appswitch.relay.other_hosts import receiver_queries
from appswitch.relay.other_hosts.host_queries import (
    ATTEMPTS,
    MAX_BUSY_PROBES,
    PROBE_INTERVAL,
    RETRY_INTERVAL,
    SILENT_TIMEOUT,
    HostAnswer,
    RelayQueries,
)
from appswitch.relay.other_hosts.received_leases import ReceivedLeases
from appswitch.relay.other_hosts.receiver_queries import ReceiverQueries
from appswitch.relay.packets import packets
from appswitch.relay.packets.packets import Packet, Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.bound_ports import MAX_ROWS
from support.manual_clock import ManualClock

SERVER, CLIENT = "10.0.0.2", "10.0.0.1"
PLACES = {name: PeerEndpoint((f"192.0.2.{number}", 5), name.encode() * 8) for number, name in enumerate("bcd")}


class Cluster:
    """Stands for the socket between hosts, and for the table."""

    def __init__(self) -> None:
        self.endpoint: PeerEndpoint | None = PeerEndpoint(("192.0.2.9", 5), b"a" * 8)
        self.sent: list[tuple[bytes, bytes]] = []
        self.hosts = ["", "b", "c", "d", "unknown"]
        self.outcome: list[object] = []
        self.stats: Counter[str] = Counter()
        self.policy = SimpleNamespace(access=Access)
        self.clock = ManualClock(Timers)
        self.places = dict(PLACES)
        self.row_count = 0
        self.queries = RelayQueries(self.clock.timers, self, self, self)  # type: ignore[arg-type]
        leases = ReceivedLeases(self.clock.timers.now, lambda relay, request: None)
        self.asking = ReceiverQueries(self.queries, leases, self, self, self.on_result)  # type: ignore[arg-type]

    def send(self, away: Any, payload: bytes) -> bool:
        assert away.kind == datagram.ASK
        assert not away.port or (away.source, away.destination) == (pack(CLIENT), pack(SERVER))
        self.sent.append((away.epoch, payload))
        return True

    def claims(self, vip: bytes) -> list[Any]:
        assert vip == pack(SERVER)
        return [SimpleNamespace(host=host) for host in self.hosts * 2]

    def relay(self, host: str) -> PeerEndpoint | None:
        return self.places.get(host)

    def version(self) -> int:
        return self.row_count

    def under(self, vip: bytes) -> list[Any]:
        return [SimpleNamespace(remote=True, proto=UDP)] * self.row_count

    def add(self, name: str, n: int = 1) -> None:
        self.stats[name] += n

    def on_result(self, query: Any, result: HostAnswer) -> None:
        if (peer := result.peer) is not None:
            self.outcome.append((peer.host, (peer.address, peer.epoch), result.instance, len(query.packets)))
        else:
            self.outcome.append((Reason.POLICY if result.verdict == datagram.DENIED else Reason.PORT, query.covered))

    def ask(self, program: RelayProgram, port: int = 1000, server_port: int = 2000) -> bool:
        packet, _ = sent(port, server_port=server_port)
        return self.asking.begin(program, packet, pack(SERVER), (pack(CLIENT), pack(SERVER)))

    def miss_a_query(self, program: RelayProgram) -> None:
        """Let query 1 end without an answer from host d."""
        self.ask(program)
        self.tell("b", 1, datagram.NOBODY)
        self.tell("c", 1, datagram.NOBODY)
        for _ in range(ATTEMPTS):
            assert self.outcome == []
            self.clock.advance(RETRY_INTERVAL)
        assert self.outcome.pop() == (Reason.PORT, 1)

    def tell(self, host: str, number: int, verdict: int, instance: int = 0) -> None:
        payload = struct.pack("!QB", number, verdict)
        said = Datagram(
            *(
                datagram.TELL,
                0,
                b"a" * 8,
                PLACES[host].incarnation,
                1,
                instance,
                pack(SERVER),
                pack(CLIENT),
                2000,
                1000,
            ),
            *((), payload),
        )
        self.queries.on_answer(said)


def sent(port: int, payload: bytes = b"payload", server_port: int = 2000) -> tuple[Packet, bytes]:
    raw = packets.udp(socket.inet_aton(CLIENT), port, socket.inet_aton(SERVER), server_port, payload)
    packet = packets.parse(raw or b"")
    assert packet is not None
    key = packets.key(packet)
    assert key is not None
    return packet, key


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


@pytest.fixture
def program() -> Iterator[RelayProgram]:
    identity = Identity(None, pack(CLIENT), (), 0, True)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield RelayProgram(AttachDevice(1, device.TUN, [CLIENT], ours.fileno(), identity=identity))


def test_each_host_is_asked_once_and_the_first_with_a_receiver_wins(cluster: Cluster, program: RelayProgram) -> None:
    assert cluster.ask(program)
    assert [life for life, _ in cluster.sent] == [PLACES[host].incarnation for host in "bcd"]
    packet, key = sent(1000)
    assert [cluster.asking.queue_if_pending(program, key, packet) for _ in range(3)] == [True] * 3
    cluster.tell("b", 1, datagram.NOBODY)
    cluster.tell("c", 1, datagram.DATA, 7)
    cluster.tell("d", 1, datagram.DATA, 8)
    assert cluster.outcome == [("c", PLACES["c"], 7, 4)]
    assert not cluster.asking.queue_if_pending(program, key, packet)
    assert cluster.clock.timers.next_timeout() is None


@pytest.mark.parametrize(("verdict", "reason"), [(datagram.NOBODY, Reason.PORT), (datagram.DENIED, Reason.POLICY)])
def test_a_lookup_fails_only_after_all_hosts_have_declined(
    cluster: Cluster, program: RelayProgram, verdict: int, reason: Reason
) -> None:
    cluster.ask(program)
    for host, said in (("b", verdict), ("c", datagram.NOBODY), ("b", datagram.DATA), ("b", verdict)):
        cluster.tell(host, 1, said)
    assert cluster.outcome == []
    cluster.tell("d", 1, datagram.NOBODY)
    assert cluster.outcome == [(reason, 1)]


def test_unsolicited_or_malformed_answers_are_ignored(cluster: Cluster, program: RelayProgram) -> None:
    cluster.ask(program)
    cluster.tell("b", 2, datagram.DATA)
    for payload in (b"", bytes(8), bytes(10)):
        said = Datagram(datagram.TELL, 0, b"", PLACES["b"].incarnation, 1, 1, bytes(16), bytes(16), 0, 0, (), payload)
        cluster.queries.on_answer(said)
    assert cluster.outcome == []
    cluster.tell("b", 1, datagram.DATA, 9)
    assert cluster.outcome == [("b", PLACES["b"], 9, 1)]


def test_a_query_is_repeated_to_the_hosts_that_have_not_answered(cluster: Cluster, program: RelayProgram) -> None:
    cluster.miss_a_query(program)
    assert Counter(epoch[:1] for epoch, _ in cluster.sent) == {b"b": 1, b"c": 1, b"d": ATTEMPTS}
    assert cluster.stats["udp_unanswered"] == 1


@pytest.mark.parametrize("has_returned", [False, True])
def test_a_silent_host_is_not_waited_for(cluster: Cluster, program: RelayProgram, has_returned: bool) -> None:
    cluster.miss_a_query(program)
    cluster.clock.advance(PROBE_INTERVAL)
    assert cluster.sent[-1] == (PLACES["d"].incarnation, bytes(8))
    if has_returned:
        cluster.tell("d", 0, datagram.NOBODY)
    cluster.ask(program)
    cluster.tell("b", 2, datagram.NOBODY)
    cluster.tell("c", 2, datagram.NOBODY)
    cluster.clock.advance(SILENT_TIMEOUT)
    assert cluster.outcome == ([] if has_returned else [(Reason.PORT, 1)])


def wait_for_probes(cluster: Cluster, count: int) -> None:
    for _ in range(ATTEMPTS):
        cluster.clock.advance(RETRY_INTERVAL)
    for _ in range(count):
        cluster.clock.advance(PROBE_INTERVAL)


@pytest.mark.parametrize(("server_port", "row_count"), [(40000, 0), (2000, MAX_ROWS)])
def test_a_port_that_can_have_no_row_waits_for_a_busy_host(
    cluster: Cluster, program: RelayProgram, server_port: int, row_count: int
) -> None:
    cluster.row_count = row_count
    cluster.ask(program, server_port=server_port)
    wait_for_probes(cluster, MAX_BUSY_PROBES - 1)
    cluster.tell("d", 1, datagram.DATA, 7)
    assert cluster.outcome == [("d", PLACES["d"], 7, 1)]


def test_a_host_that_stays_silent_is_waited_for_only_once(cluster: Cluster, program: RelayProgram) -> None:
    cluster.ask(program, server_port=40000)
    wait_for_probes(cluster, MAX_BUSY_PROBES)
    assert cluster.outcome == [(Reason.PORT, 1)]
    cluster.ask(program, server_port=40001)
    cluster.clock.advance(SILENT_TIMEOUT)
    assert cluster.outcome == [(Reason.PORT, 1)] * 2


def test_a_silent_host_that_leaves_the_table_is_not_waited_for(cluster: Cluster, program: RelayProgram) -> None:
    cluster.ask(program, server_port=40000)
    cluster.places.clear()
    wait_for_probes(cluster, 0)
    assert cluster.outcome == [(Reason.PORT, 1)]


def test_probes_end_when_a_silent_host_leaves_the_table(cluster: Cluster, program: RelayProgram) -> None:
    cluster.miss_a_query(program)
    del cluster.places["d"]
    cluster.clock.advance(PROBE_INTERVAL)
    assert cluster.clock.timers.next_timeout() is None


def test_a_refusal_covers_only_what_was_sent_before_the_query(cluster: Cluster, program: RelayProgram) -> None:
    cluster.hosts = ["b"]
    cluster.ask(program)
    packet, key = sent(1000)
    cluster.asking.queue_if_pending(program, key, packet)
    cluster.tell("b", 1, datagram.NOBODY)
    assert cluster.outcome == [(Reason.PORT, 1)]


def test_waiting_packets_are_bounded(cluster: Cluster, program: RelayProgram, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiver_queries, "_MAX_QUEUED", 3)
    monkeypatch.setattr(receiver_queries, "_MAX_QUEUED_BYTES", 2000)
    cluster.hosts = ["b"]
    cluster.ask(program)
    packet, key = sent(1000, bytes(1500))
    for _ in range(2):
        assert cluster.asking.queue_if_pending(program, key, packet)
    assert cluster.ask(program, 1001)
    assert cluster.ask(program, 1002)  # it is dropped, and not refused
    assert cluster.stats["udp_dropped"] == 2
    assert len(cluster.sent) == 2
    cluster.tell("b", 1, datagram.DATA)
    assert cluster.outcome == [("b", PLACES["b"], 0, 2)]
    cluster.ask(program, 1002)
    assert len(cluster.sent) == 3


def test_queries_beyond_the_window_wait_for_earlier_answers(cluster: Cluster, program: RelayProgram) -> None:
    cluster.hosts = ["b"]
    for port in range(1000, 1200):
        assert cluster.ask(program, port)
    assert len(cluster.sent) < 100
    for number in range(1, 201):
        cluster.tell("b", number, datagram.DATA)
    assert len(cluster.sent) == len(cluster.outcome) == 200


def test_no_lookup_is_sent_without_a_reachable_host(cluster: Cluster, program: RelayProgram) -> None:
    cluster.hosts = ["", "unknown"]
    assert not cluster.ask(program)
    cluster.hosts, cluster.endpoint = ["b"], None
    assert not cluster.ask(program)
    assert cluster.sent == []
