"""Asking other hosts who takes a datagram: without sockets, devices or a clock."""

import socket
import struct
from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from appswitch.channel.messages import AttachDevice
from appswitch.header import datagram
from appswitch.header.datagram import Datagram
from appswitch.linux import device
from appswitch.linux.timers import Timers
from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.policy.verdict import Access
from appswitch.model.service import PeerEndpoint
from appswitch.relay import packets, receiver_queries
from appswitch.relay.packets import Packet, Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.receiver_queries import QUERY_TIMEOUT, ReceiverQueries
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
        self.asking = ReceiverQueries(self.clock.timers, self, self, self, self.found, self.nobody)  # type: ignore[arg-type]

    def send(self, away: Any, payload: bytes) -> bool:
        assert (away.kind, away.source, away.destination) == (datagram.ASK, pack(CLIENT), pack(SERVER))
        self.sent.append((away.epoch, payload))
        return True

    def claims(self, vip: bytes) -> list[Any]:
        assert vip == pack(SERVER)
        return [SimpleNamespace(host=host) for host in self.hosts * 2]

    def relay(self, host: str) -> PeerEndpoint | None:
        return PLACES.get(host)

    def add(self, name: str, n: int = 1) -> None:
        self.stats[name] += n

    def found(self, question: Any, host: str, place: PeerEndpoint, instance: int, now: float) -> None:
        self.outcome.append((host, place, instance, len(question.packets)))

    def nobody(self, question: Any, reason: Reason, now: float) -> None:
        self.outcome.append((reason, len(question.packets)))

    def ask(self, program: RelayProgram, port: int = 1000, now: float = 0.0) -> bool:
        packet, _ = sent(port)
        return self.asking.begin(program, packet, pack(SERVER), pack(SERVER), now)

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
        self.asking.on_answer(said, 0.0)


def sent(port: int, payload: bytes = b"payload") -> tuple[Packet, bytes]:
    raw = packets.udp(socket.inet_aton(CLIENT), port, socket.inet_aton(SERVER), 2000, payload)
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
        cluster.asking.on_answer(said, 0.0)
    assert cluster.outcome == []
    cluster.tell("b", 1, datagram.DATA, 9)
    assert cluster.outcome == [("b", PLACES["b"], 9, 1)]


def test_an_unanswered_lookup_leaves_no_state(cluster: Cluster, program: RelayProgram) -> None:
    cluster.ask(program)
    cluster.ask(program, 1001, now=0.5)
    cluster.tell("b", 1, datagram.NOBODY)
    assert cluster.clock.timers.next_timeout() == QUERY_TIMEOUT
    cluster.clock.advance(QUERY_TIMEOUT)
    assert cluster.stats["udp_unanswered"] == 1
    assert cluster.clock.timers.next_timeout() == 0.5
    cluster.tell("c", 1, datagram.DATA, 7)
    cluster.asking.cancel_all(program)
    cluster.tell("c", 2, datagram.DATA, 7)
    assert cluster.outcome == []
    assert cluster.clock.timers.next_timeout() is None
    assert cluster.ask(program)


def test_pending_lookups_are_bounded(cluster: Cluster, program: RelayProgram, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(receiver_queries, "_MAX_PENDING", 2)
    monkeypatch.setattr(receiver_queries, "_MAX_QUEUED", 3)
    monkeypatch.setattr(receiver_queries, "_MAX_QUEUED_BYTES", 2000)
    monkeypatch.setattr(receiver_queries, "_MAX_HOSTS", 2)
    assert [cluster.ask(program, port) for port in (1000, 1001, 1002)] == [True, True, False]
    assert len(cluster.sent) == 4
    for payload in (bytes(10), bytes(10), bytes(10)):
        assert cluster.asking.queue_if_pending(program, sent(1000)[1], sent(1000, payload)[0])
    for payload in (bytes(1500), bytes(1500), bytes(10)):
        assert cluster.asking.queue_if_pending(program, sent(1001)[1], sent(1001, payload)[0])
    cluster.tell("b", 1, datagram.DATA)
    cluster.tell("b", 2, datagram.DATA)
    assert [found[-1] for found in cluster.outcome] == [3, 3]  # type: ignore[index]


def test_no_lookup_is_sent_without_a_reachable_host(cluster: Cluster, program: RelayProgram) -> None:
    cluster.hosts = ["", "unknown"]
    assert not cluster.ask(program)
    cluster.hosts, cluster.endpoint = ["b"], None
    assert not cluster.ask(program)
    assert cluster.sent == []
