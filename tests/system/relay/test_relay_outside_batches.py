"""Batches to and from the outside: a relay in this process, and a real socket at the machine's own address."""

import errno
import select
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from appswitch.control.channel import codec, messages
from appswitch.linux.events import nonblocking
from appswitch.linux.network import device, vnet
from appswitch.linux.sockets import udp_offload
from appswitch.model.address import pack
from appswitch.model.identity import Claim
from appswitch.relay.packets import batches, packets
from appswitch.relay.recovery.kept_sockets import STREAM_LENGTH
from support.host_addresses import addresses
from support.program import DEADLINE
from system.relay.bench import A, Bench

SO_NO_CHECK, IPV6_MTU = 11, 24
#: What arrived in one piece: its datagrams.
Piece = list[bytes]


class Conversation:
    """A program whose socket has exchanged enough datagrams with an outside server to count as a stream."""

    def __init__(self, bench: Bench, server: socket.socket, kind: str = device.TUN_VNET) -> None:
        self.bench, self.server, self.kind = bench, server, kind
        vip = A if server.family == socket.AF_INET else "2001:db8::1"
        host, port = server.getsockname()[:2]
        self.sent = socket.inet_pton(server.family, vip), 1000, socket.inet_pton(server.family, host), port
        self.device = bench.attach(vip, kind)
        self.program = bench.relay._programs.get(1)
        for _ in range(STREAM_LENGTH):
            self.upload(b"hello")
            _, self.client = server.recvfrom(100)
            assert self.download(b"welcome") == [[b"welcome"]]
        [self.egress] = bench.relay._udp._egress._egress_sockets.all()
        udp_offload.receive_batches(server)
        bench.stats.clear()

    def frame(self, payload: bytes, segment: int = 0, tos: int = 0) -> bytes:
        raw = packets.udp(*self.sent, payload, tos, with_checksum=False)
        return vnet.pack(packets.deferred_checksum(raw, segment), 0) + raw if self.kind == device.TUN_VNET else raw

    def upload(self, *payloads: bytes, frames: tuple[bytes, ...] = ()) -> None:
        for frame in (*map(self.frame, payloads), *frames):
            self.device.send(frame)
        self._settle()

    def download(self, *payloads: bytes) -> list[Piece]:
        for payload in payloads:
            self.server.sendto(payload, self.client)
        return [packet.payloads for packet in self.packets()]

    def _settle(self) -> None:
        self.program.last_iteration = self.bench.relay._iteration - 1
        while self.bench.relay._loop.turn(0):
            self.program.last_iteration = self.bench.relay._iteration - 1

    def packets(self) -> list[packets.Packet]:
        """Return what the relay has written to the program's device."""
        self._settle()
        found = []
        while select.select([self.device], [], [], 0)[0]:
            frame = self.device.recv(70000)
            offload = vnet.unpack(frame, 0) if self.kind == device.TUN_VNET else vnet.FINISHED
            found.append(packets.parse(frame[device.PREFIX_SIZE[self.kind] :], offload))
        return found

    def at_server(self) -> list[Piece]:
        found = []
        while select.select([self.server], [], [], 0)[0]:
            data, segment, _ = udp_offload.receive(self.server)
            found.append([data[at : at + segment] for at in range(0, len(data), segment)] if segment else [data])
        return found


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    made = Bench(tmp_path)
    yield made
    made.close()


@pytest.fixture(scope="module")
def hosts() -> dict[str, str]:
    return addresses()


@pytest.fixture(params=["v4", "v6"])
def server(request: pytest.FixtureRequest, hosts: dict[str, str]) -> Iterator[socket.socket]:
    if request.param not in hosts:
        pytest.skip(f"this machine has no {request.param} address")
    with socket.socket(socket.AF_INET if request.param == "v4" else socket.AF_INET6, socket.SOCK_DGRAM) as made:
        made.bind((hosts[request.param], 0))
        made.settimeout(DEADLINE)
        yield made


@pytest.fixture
def talk(bench: Bench, server: socket.socket) -> Conversation:
    return Conversation(bench, server)


MIXED = [[b"AAAA", b"BBBB"], [b"C"], [b""], [b""], [b"DD", b"EE", b"FF"], [b"L" * 3000], [b"M" * 3000], [b"G"]]
FLAT = [payload for piece in MIXED for payload in piece]


def test_an_upload_leaves_in_batches_with_its_boundaries_and_order(talk: Conversation) -> None:
    talk.upload(*FLAT)
    assert talk.at_server() == MIXED
    assert talk.bench.stats["datagrams"] == len(FLAT)


def test_a_download_arrives_in_batches_with_its_boundaries_and_order(talk: Conversation) -> None:
    assert talk.download(b"AAAA", *FLAT) == [[b"AAAA"], *MIXED], "the first one waits for no other"
    assert talk.bench.stats["datagrams"] == 1 + len(FLAT)


def test_a_batch_has_one_traffic_class(talk: Conversation) -> None:
    talk.upload(frames=tuple(talk.frame(b"AA", tos=tos) for tos in (0, 0, 2, 2, 2)))
    assert talk.at_server() == [[b"AA"] * 2, [b"AA"] * 3]
    assert talk.egress.tos == 2


def test_a_programs_own_batch_leaves_in_parts_that_every_kernel_accepts(talk: Conversation) -> None:
    payloads = [b"%03d" % number for number in range(100)] + [b"z"]
    talk.upload(frames=(talk.frame(b"".join(payloads), segment=3),))
    assert talk.at_server() == [payloads[:64], payloads[64:]]


def test_a_servers_batch_stays_whole(talk: Conversation) -> None:
    payloads = [b"A" * 3000, b"B" * 3000, b"C"]
    udp_offload.send(talk.server, payloads, talk.client)
    assert talk.download() == [payloads]
    assert talk.bench.stats["datagrams"] == 3


def test_a_route_that_refuses_batches_is_not_asked_again(talk: Conversation, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel refuses a batch without checksums in IPv4, and one whose datagrams exceed the MTU in IPv6."""
    is_v4 = talk.server.family == socket.AF_INET
    talk.egress.sock.setsockopt(
        *((socket.SOL_SOCKET, SO_NO_CHECK, 1) if is_v4 else (socket.IPPROTO_IPV6, IPV6_MTU, 1280))
    )
    payloads = [letter * 1350 for letter in (b"A", b"B", b"C")]
    counts, send = [], udp_offload.send
    monkeypatch.setattr(udp_offload, "send", lambda sock, batch, to: (counts.append(len(batch)), send(sock, batch, to)))
    for _ in range(2):
        counts.clear()
        talk.upload(*payloads)
        assert talk.at_server() == [[payload] for payload in payloads]
    assert counts == [1, 1, 1]
    assert talk.packets() == [], "the program gets no error"
    talk.upload(b"AA", b"BB")
    assert talk.at_server() == ([[b"AA"], [b"BB"]] if is_v4 else [[b"AA", b"BB"]])


def test_datagrams_above_a_containers_mtu_arrive_in_fragments(talk: Conversation) -> None:
    talk.program.mtu = 1280
    udp_offload.send(talk.server, [b"A" * 1350, b"B" * 1350], talk.client)
    pieces = talk.packets()
    assert max(len(each.raw) for each in pieces) <= 1280
    whole = filter(None, map(talk.program.fragments.add, pieces))
    assert [each.payloads for each in whole] == [[b"A" * 1350], [b"B" * 1350]]
    udp_offload.send(talk.server, [b"A" * 1200, b"B" * 1200], talk.client)
    assert talk.download() == [[b"A" * 1200, b"B" * 1200]]


def test_a_device_without_offloads_gets_single_datagrams(bench: Bench, server: socket.socket) -> None:
    talk = Conversation(bench, server, device.TUN)
    udp_offload.send(server, [b"AA", b"BB", b"C"], talk.client)
    assert talk.download(b"DD", b"EE") == [[b"AA"], [b"BB"], [b"C"], [b"DD"], [b"EE"]]


def test_a_kernel_that_refuses_batches_at_a_device_loses_none(
    talk: Conversation, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused, write = [], nonblocking.write

    def old_write(fd: int, parts: list[bytes]) -> int:
        frame = b"".join(parts)
        if fd == talk.program.fd and vnet.unpack(frame, 0).segment:
            refused.append(frame)
            raise OSError(errno.EINVAL, "no UDP segmentation")
        return write(fd, parts)

    monkeypatch.setattr(nonblocking, "write", old_write)
    for _ in range(2):
        assert talk.download(b"AA", b"BB", b"CC") == [[b"AA"], [b"BB"], [b"CC"]]
    assert len(refused) == 1


def test_other_senders_do_not_join_a_batch(talk: Conversation) -> None:
    host, port = talk.server.getsockname()[:2]
    loopback = "::1" if ":" in host else "127.0.0.1"
    with (
        socket.socket(talk.server.family, socket.SOCK_DGRAM) as other_port,
        socket.socket(talk.server.family, socket.SOCK_DGRAM) as stranger,
    ):
        for sender, payload in (talk.server, b"AA"), (talk.server, b"BB"), (stranger, b"XX"), (other_port, b"CC"):
            sender.sendto(payload, (loopback if sender is stranger else host, talk.client[1]))
        found = [(each.four_tuple.source_port, each.payloads) for each in talk.packets()]
        assert found == [(port, [b"AA"]), (port, [b"BB"]), (other_port.getsockname()[1], [b"CC"])]


def test_a_batch_to_a_closed_port_gets_an_icmp_error(talk: Conversation) -> None:
    talk.server.close()
    talk.upload(b"AA", b"BB", b"CC")
    errors = talk.packets()
    assert errors
    assert {each.transport[:2] for each in errors} <= {b"\3\3", b"\1\4"}


@pytest.mark.security
def test_a_stream_stops_when_the_allow_list_forbids_it(talk: Conversation) -> None:
    codec.send(talk.bench.control, messages.SetAllowList(1, "allowed.test:443", 1))
    assert talk.download() == []
    talk.upload(b"AA", b"BB", b"CC")
    assert talk.at_server() == []


def test_a_stream_stops_when_a_program_claims_its_address(talk: Conversation) -> None:
    address = pack(talk.server.getsockname()[0])
    talk.bench.table.set_claims(address, [Claim("newcomer", address, 0)])
    talk.upload(b"AA", b"BB")
    assert talk.at_server() == []


@pytest.mark.parametrize(("size", "lengths"), [(10, [64, 36]), (2000, [32, 32, 32, 4]), (0, [1] * 100)])
def test_joined_batches_stay_within_the_kernels_limits(size: int, lengths: list[int]) -> None:
    joined = batches.join([(bytes(size), 0, "peer")] * 100, batches.MAX_JOINED_SIZE)
    assert [batches.count(len(data), segment) for data, segment, _ in joined] == lengths
