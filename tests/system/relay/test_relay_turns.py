"""How the relay shares its time: in this process, over sockets that stand for the programs' devices."""

import select
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import MappingProxyType, SimpleNamespace

import dnslib
import pytest

from appswitch.control.channel import codec, messages
from appswitch.control.channel.codec import Message
from appswitch.dns import admission, resolv_conf
from appswitch.linux.network import device
from appswitch.relay.dns import backlog, resolver_file
from appswitch.relay.packets import packets
from appswitch.relay.relay import PACKET_BUDGET, Relay
from appswitch.table import store
from support.program import DEADLINE
from system.relay.wire import CLIENT, SERVER, datagram, ip


class Counts(Counter[str]):
    def add(self, name: str, n: int = 1) -> None:
        self[name] += n


class Names:
    def addresses(self, name: str) -> list[str] | None:
        return [CLIENT[4]] if name == "web" else None

    def names(self, address: str) -> list[str]:
        return []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        return False


QUERY = ip(17, datagram(bytes(dnslib.DNSRecord.question("web").pack()), 53), CLIENT[4], SERVER[4])
OTHER = ip(17, datagram(), CLIENT[4], SERVER[4])


def asking(name: str, ident: int, source_port: int = 4000) -> bytes:
    """A program's packet with a query."""
    record = dnslib.DNSRecord.question(name)
    record.header.id = ident
    return ip(17, datagram(bytes(record.pack()), 53, source_port), CLIENT[4], SERVER[4])


def answered(message: bytes, address: str, ttl: int = 0) -> bytes:
    record = dnslib.DNSRecord.parse(message)
    reply = record.reply()
    reply.add_answer(dnslib.RR(record.q.qname, ttl=ttl, rdata=dnslib.A(address)))
    return bytes(reply.pack())


def heard(program: socket.socket) -> list[tuple[int, int, str, list[str]]]:
    """What has come to the program: port, id, question and answers of each message."""
    found = []
    program.setblocking(False)
    while True:
        try:
            packet = packets.parse(program.recv(65535))
        except BlockingIOError:
            return found
        assert packet is not None
        assert packet.datagram is not None
        record = dnslib.DNSRecord.parse(packet.datagram.payload)
        answers = [str(one.rdata) for one in record.rr]
        found.append((packet.datagram.port, record.header.id, str(record.q.qname), answers))


class Bench:
    def __init__(self, directory: Path) -> None:
        self.control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.stats = Counts()
        self.upstream = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.upstream.bind(("127.0.0.1", 0))
        self.upstream.settimeout(DEADLINE)
        (directory / "table").mkdir()
        store.make(str(directory / "table"))
        self.table = store.Table(str(directory / "table"))
        self.relay = Relay(
            theirs,
            Names(),
            self.table,
            domain="appswitch",
            virtual_range="100.64.0.0/10",
            run_dir=str(directory),
            upstreams=[f"127.0.0.1:{self.upstream.getsockname()[1]}"],
            stats=self.stats,
        )
        self.theirs = theirs

    def tell(self, message: Message) -> None:
        codec.send(self.control, message)
        self.turn()

    def attach(self, program: int, expected: Mapping[str, str] = MappingProxyType({})) -> socket.socket:
        """A program whose device is a datagram socket: read(2) and write(2) see the same packets."""
        ours, device_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with device_end:
            self.tell(
                messages.AttachDevice(program, "tun", [CLIENT[4]], device_end.fileno(), expected=[*expected.items()])
            )
        ours.settimeout(DEADLINE)
        return ours

    def answer_upstream(self, address: str) -> None:
        """Answer the question that has come to the host's resolver."""
        message, client = self.upstream.recvfrom(65535)
        self.upstream.sendto(answered(message, address), client)

    def turn(self) -> None:
        self.relay._loop.turn(0)


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    made = Bench(tmp_path)
    yield made
    made.relay.close()
    made.table.close()
    made.upstream.close()
    made.theirs.close()
    made.control.close()


def test_one_turn_serves_all_programs_however_much_one_sends(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    flooding, modest = bench.attach(1), bench.attach(2)
    endless = {program.fd for program in bench.relay._programs.owners_last() if program.id == 1}
    real = device.read_frame
    reads = Counter[int]()

    def read_frame(fd: int) -> bytes:
        reads[fd] += 1
        assert reads[fd] < 10000, "this device is read for ever"
        return OTHER if fd in endless else real(fd)

    monkeypatch.setattr(device, "read_frame", read_frame)
    flooding.send(OTHER)
    modest.send(QUERY)
    bench.turn()
    answer = packets.parse(modest.recv(65535))
    assert answer is not None
    assert answer.datagram is not None
    assert dnslib.DNSRecord.parse(answer.datagram.payload).rr
    assert max(reads.values()) == PACKET_BUDGET


def test_a_flood_of_queries_gets_short_turns(bench: Bench) -> None:
    with bench.attach(1) as flooding:
        for number in range(PACKET_BUDGET):
            flooding.send(asking(f"n{number}.test", number))
        bench.turn()
        assert 0 < bench.stats["dns_forwarded"] <= PACKET_BUDGET // 10


def test_the_flood_of_a_program_that_has_ended_is_not_resolved(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("appswitch.relay.relay._FINAL_QUERY_TURNS", 1)
    with bench.attach(1) as flooding:
        for number in range(PACKET_BUDGET):
            flooding.send(asking(f"n{number}.test", number))
        bench.tell(messages.DetachDevice(1))
        while not select.select([flooding], [], [], 0)[0]:
            bench.turn()
        assert bench.stats["dns_forwarded"] < PACKET_BUDGET


def busy_turn(bench: Bench) -> None:
    """Run a turn that directly follows the last one, as in `Relay.serve`."""
    bench.relay._iteration += 1
    bench.turn()


def send_burst(bench: Bench, program: socket.socket, count: int) -> None:
    """Send queries for outside names, and give the relay a turn only when the device is full."""
    program.setblocking(False)
    for number in range(count):
        while not select.select([], [program], [], 0)[1]:
            busy_turn(bench)
        program.send(asking(f"n{number}.test", number))


@pytest.fixture
def short_bursts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "LONG_BURST", 8)


@pytest.mark.usefixtures("short_bursts")
def test_a_long_burst_of_queries_leaves_the_device_and_is_resolved_whole(bench: Bench) -> None:
    with bench.attach(1) as program:
        send_burst(bench, program, PACKET_BUDGET)
        program.send(OTHER)
        for _ in range(5):
            busy_turn(bench)
        assert bench.stats["datagrams_refused"] == 1
        assert bench.stats["dns_forwarded"] < PACKET_BUDGET / 2

        program.send(QUERY)
        busy_turn(bench)
        assert bench.stats["dns_answered"] == 1

        for _ in range(PACKET_BUDGET):
            busy_turn(bench)
        assert (bench.stats["dns_forwarded"], bench.stats["dns_dropped"]) == (PACKET_BUDGET, 0)


@pytest.mark.usefixtures("short_bursts")
def test_new_lookups_wait_longer_only_during_a_backlog(bench: Bench, tmp_path: Path, monkeypatch) -> None:
    def timeout() -> float:
        return resolv_conf.parse((tmp_path / resolver_file.FILE_NAME).read_text()).timeout

    monkeypatch.setattr(admission, "LONG_QUEUE", 16)
    with bench.attach(1) as program:
        usual = timeout()
        send_burst(bench, program, PACKET_BUDGET)
        for _ in range(PACKET_BUDGET):
            busy_turn(bench)
        assert timeout() == resolv_conf.MAX_TIMEOUT > usual

        later = time.monotonic() + resolver_file.EXTENSION_TIME
        monkeypatch.setattr(resolver_file, "time", SimpleNamespace(monotonic=lambda: later))
        program.send(QUERY)
        busy_turn(bench)
        assert timeout() == usual


@pytest.mark.usefixtures("short_bursts")
def test_a_backlog_waits_for_a_slow_resolver(request, monkeypatch) -> None:
    monkeypatch.setattr(backlog, "MAX_IN_FLIGHT", 16)
    bench = request.getfixturevalue("bench")
    with bench.attach(1) as program:
        send_burst(bench, program, PACKET_BUDGET)
        for _ in range(PACKET_BUDGET):
            busy_turn(bench)
        assert bench.stats["dns_forwarded"] <= backlog.LONG_BURST + 16
        for _ in range(PACKET_BUDGET):
            bench.answer_upstream("192.0.2.1")
            busy_turn(bench)
        assert bench.stats["dns_forwarded"] == PACKET_BUDGET


@pytest.mark.security
@pytest.mark.usefixtures("short_bursts")
def test_a_backlog_of_queries_is_bounded_and_ends_with_its_program(request, monkeypatch) -> None:
    monkeypatch.setattr(backlog, "MAX_QUERIES", 32)
    bench = request.getfixturevalue("bench")
    with bench.attach(1) as flooding:
        send_burst(bench, flooding, PACKET_BUDGET)
        for _ in range(4):
            busy_turn(bench)
        assert bench.stats["dns_dropped"] > 0
        bench.tell(messages.DetachDevice(1))
        forwarded = bench.stats["dns_forwarded"]
        assert forwarded + bench.stats["dns_dropped"] < PACKET_BUDGET
        busy_turn(bench)
        assert bench.stats["dns_forwarded"] == forwarded


def test_a_second_attach_replaces_the_first(bench: Bench) -> None:
    first, second = bench.attach(1), bench.attach(1)
    assert first.recv(100) == b""
    second.send(QUERY)
    bench.turn()
    assert second.recv(65535)
    bench.tell(messages.DetachDevice(1))
    assert second.recv(100) == b""


def test_a_program_that_leaves_with_a_query_in_flight(bench: Bench) -> None:
    program = bench.attach(1)
    message = bytes(dnslib.DNSRecord.question("example.com").pack())
    program.send(ip(17, datagram(message, 53), CLIENT[4], SERVER[4]))
    bench.turn()
    asked, relay = bench.upstream.recvfrom(65535)
    bench.tell(messages.DetachDevice(1))
    # Whatever has the device's old number by now (this end or that of the bystander) must not get the answer.
    bystander = bench.attach(2)
    bench.upstream.sendto(bytes(dnslib.DNSRecord.parse(asked).reply().pack()), relay)
    bench.turn()
    assert len(bench.relay._resolvers._host_forwarder) == 0
    bench.turn()
    assert bench.stats["spoofed"] == 0
    bystander.setblocking(False)
    with pytest.raises(BlockingIOError):
        bystander.recv(65535)


def until(bench: Bench, condition: Callable[[], bool]) -> None:
    while not condition():
        bench.relay._loop.turn(DEADLINE)


def test_one_address_port_and_id_in_two_programs_at_once(bench: Bench) -> None:
    """All that could tell two queries apart is alike; each answer goes to the program that asked for it."""
    one, two = bench.attach(1), bench.attach(2)
    one.send(asking("one.test", 7))
    two.send(asking("two.test", 7))
    bench.turn()
    asked = dict(bench.upstream.recvfrom(65535) for _ in range(2))
    ids = {int.from_bytes(message[:2], "big") for message in asked}
    assert len(set(asked.values())) == 2  # ports of the relay's
    by_name = {str(dnslib.DNSRecord.parse(message).q.qname): message for message in asked}
    for name, address in (("two.test.", "192.0.2.2"), ("one.test.", "192.0.2.1")):  # in the other order
        bench.upstream.sendto(answered(by_name[name], address), asked[by_name[name]])
    until(bench, lambda: len(bench.relay._resolvers._host_forwarder) == 0)
    assert heard(one) == [(4000, 7, "one.test.", ["192.0.2.1"])]
    assert heard(two) == [(4000, 7, "two.test.", ["192.0.2.2"])]
    assert ids != {7}


def test_one_question_of_two_programs_is_answered_to_each_as_it_asked(bench: Bench) -> None:
    one, two = bench.attach(1), bench.attach(2)
    one.send(asking("same.test", 7, 4001))
    two.send(asking("SAME.test", 8, 4002))
    bench.turn()
    bench.answer_upstream("192.0.2.1")
    until(bench, lambda: len(bench.relay._resolvers._host_forwarder) == 0)
    assert heard(one) == [(4001, 7, "same.test.", ["192.0.2.1"])]
    assert heard(two) == [(4002, 8, "SAME.test.", ["192.0.2.1"])]


@pytest.mark.security
def test_a_program_cannot_forge_answers_by_guessing_ids(bench: Bench) -> None:
    """It knows all that a client can know, and sends answers, also under the right id, wherever one is awaited."""
    victim, guesser = bench.attach(1), bench.attach(2)
    victim.send(asking("bank.test", 7))
    bench.turn()
    message, client = bench.upstream.recvfrom(65535)
    forged = answered(message, "192.0.2.66")
    # Only a few ids, because the query times out by the real clock.
    for ident in (int.from_bytes(message[:2], "big"), 7, *range(0, 65536, 4099)):
        reply = ident.to_bytes(2, "big") + forged[2:]
        # To the relay as its upstream, from it to the victim, and to the victim's own address.
        for body, source, target in (
            (datagram(reply, client[1], 53), CLIENT[4], "127.0.0.1"),
            (datagram(reply, 53, 53), CLIENT[4], SERVER[4]),
            (datagram(reply, 4000, 53), SERVER[4], CLIENT[4]),
            (datagram(reply, 4000, 53), CLIENT[4], CLIENT[4]),
        ):
            guesser.send(ip(17, body, source, target))
            bench.turn()
            bench.turn()
    assert len(bench.relay._resolvers._host_forwarder) == 1
    assert heard(victim) == []
    bench.upstream.sendto(answered(message, "192.0.2.1"), client)
    until(bench, lambda: len(bench.relay._resolvers._host_forwarder) == 0)
    assert heard(victim) == [(4000, 7, "bank.test.", ["192.0.2.1"])]


def test_an_awaited_name_resolves_only_for_the_waiting_program(bench: Bench) -> None:
    waiting, other = bench.attach(1, {"later": "100.64.9.9"}), bench.attach(2)
    for program in (waiting, other):
        program.send(asking("later.appswitch", 7))
    bench.turn()
    assert heard(waiting) == [(4000, 7, "later.appswitch.", ["100.64.9.9"])]
    assert heard(other) == [(4000, 7, "later.appswitch.", [])]


def test_the_table_overrides_a_cached_answer(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    program = bench.attach(1)
    for _ in range(2):
        program.send(asking("soon", 7))
        bench.turn()
    message, client = bench.upstream.recvfrom(65535)
    bench.upstream.sendto(answered(message, "192.0.2.1", ttl=50), client)
    until(bench, lambda: len(bench.relay._resolvers._host_forwarder) == 0)
    program.send(asking("soon", 8))
    bench.turn()
    assert [answers for *_, answers in heard(program)] == [["192.0.2.1"]] * 3
    assert bench.stats["dns_cached"] == 1
    monkeypatch.setattr(Names, "addresses", lambda _, name: ["100.64.3.3"] if name == "soon" else None)
    bench.table.put_program(2, {})  # as any new name, it changes the table's version
    program.send(asking("soon", 9))
    bench.turn()
    assert [answers for *_, answers in heard(program)] == [["100.64.3.3"]]


@pytest.mark.parametrize("raw", [b"", b"\0", bytes(20), b"\x45" + bytes(40), b"\x60" + bytes(40), b"\xff" * 1500])
def test_garbage_from_a_device(bench: Bench, raw: bytes) -> None:
    program = bench.attach(1)
    if raw:
        program.send(raw)
    program.send(QUERY)
    bench.turn()
    assert packets.parse(program.recv(65535)) is not None


def test_the_relay_exits_when_the_control_socket_closes(bench: Bench) -> None:
    bench.control.close()
    bench.relay.serve()
