"""How the relay carries datagrams: in this process, over sockets that stand for the programs' devices."""

import itertools
import socket
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from appswitch.control.channel import codec, messages
from appswitch.linux.network import device
from appswitch.model.address import pack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity
from appswitch.model.policy.party import Party
from appswitch.peer.header.datagram import ANSWER, DATA, Datagram
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.packets import packets
from appswitch.relay.relay import NEW_CONVERSATION_COST, PACKET_BUDGET
from appswitch.relay.udp.conntrack import capacity
from system.relay.bench import A, B, Bench, C, datagram


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    made = Bench(tmp_path)
    yield made
    made.close()


def test_a_datagram_and_its_reply_are_forwarded_unchanged(bench: Bench) -> None:
    one, two = bench.attach(A), bench.attach(B)
    for payload in (b"", b"first", bytes(65507)):
        one.send(datagram(A, 1000, B, 2000, payload))
        bench.turn()
        assert two.recv(70000) == datagram(A, 1000, B, 2000, payload)
        two.send(datagram(B, 2000, A, 1000, payload))
        bench.turn()
        assert one.recv(70000) == datagram(B, 2000, A, 1000, payload)
    assert bench.stats["conversations"] == 1
    assert bench.stats["datagrams"] == 6


def test_reserved_addresses_are_unicast_and_multicast_ones_are_not(bench: Bench) -> None:
    """240.0.0.0/4: as the kernel has it, and as it is over TCP."""
    one, reserved = bench.attach(A), bench.attach("240.0.0.2")
    for address in ("224.0.0.1", "239.1.2.3", "255.255.255.255"):
        one.send(datagram(A, 1000, address, 2000))
    one.send(datagram(A, 1000, "240.0.0.2", 2000))
    bench.turn()
    bench.turn()
    assert reserved.recv(100) == datagram(A, 1000, "240.0.0.2", 2000)
    assert bench.stats["conversations"] == 1
    assert bench.stats["egress"] == bench.stats["refused"] == 0


@pytest.mark.security
def test_a_program_cannot_send_from_anothers_address(bench: Bench) -> None:
    one, two, three = bench.attach(A), bench.attach(B), bench.attach(C)
    one.send(datagram(A, 1000, B, 2000))
    bench.turn()
    assert two.recv(100)
    # Not even in a conversation that is known.
    three.send(datagram(A, 1000, B, 2000))
    bench.turn()
    assert bench.stats["spoofed"] == 1
    two.setblocking(False)
    with pytest.raises(BlockingIOError):
        two.recv(100)


@pytest.mark.parametrize("fresh", [False, True], ids=["known", "fresh"])
def test_a_flood_has_its_turn_like_others(bench: Bench, fresh: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    flooding, sink, modest = bench.attach(A), bench.attach(B), bench.attach(C)
    sink.close()
    endless, real, reads = bench.fd(1), device.read_frame, Counter[int]()
    ports = itertools.count(10000)

    def read_frame(fd: int) -> bytes:
        reads[fd] += 1
        assert reads[fd] < 10000, "this device is read for ever"
        if fd != endless:
            return real(fd)
        return datagram(A, next(ports) if fresh else 9999, B, 2000)

    monkeypatch.setattr(device, "read_frame", read_frame)
    flooding.send(b"wake")
    modest.send(datagram(C, 1000, A, 2000))
    bench.turn()
    assert flooding.recv(100) == datagram(C, 1000, A, 2000)
    # What begins a conversation counts as several: it takes longer.
    assert reads[endless] == (
        -(-PACKET_BUDGET // (1 + NEW_CONVERSATION_COST)) if fresh else PACKET_BUDGET - NEW_CONVERSATION_COST
    )


def test_conversations_are_bounded(bench: Bench) -> None:
    limit = bench.relay._udp.flows._max_per_owner = 256
    one, two = bench.attach(A), bench.attach(B)
    two.close()
    for port in range(2 * limit):
        one.send(datagram(A, 1000 + port, B, 2000))
        bench.turn()
    assert limit <= len(bench.relay._udp.flows) <= capacity(limit)
    assert bench.stats["udp_evicted"] == 2 * limit - len(bench.relay._udp.flows)


def test_a_relay_without_its_extension_refuses_a_container_and_serves_the_others(bench: Bench) -> None:
    with bench.attach(C, container=Container("id", "", "", None)) as refused:
        assert refused.recv(100) == b""
    with bench.attach(A) as client, bench.attach(B) as server:
        client.send(datagram(A, 1000, B, 2000))
        bench.turn()
        assert server.recv(100)


def test_no_descriptors_are_left_when_programs_have_gone(bench: Bench) -> None:
    flows = bench.relay._udp
    assert flows is not None
    one, two = bench.attach(A), bench.attach(B)
    one.send(datagram(A, 1000, B, 2000))
    bench.turn()
    assert two.recv(100)
    for number in (1, 2):
        codec.send(bench.control, messages.DetachDevice(number))
        bench.turn()
    assert len(flows.flows) == 0
    assert not flows.flows._hops
    assert one.recv(100) == b""


def test_programs_with_the_same_address_and_port_get_distinct_ports(bench: Bench) -> None:
    """Of one address and one port, talking to one service: as behind a translator."""
    twins, server = [bench.attach(A), bench.attach(A)], bench.attach(B)
    shown = []
    for number, twin in enumerate(twins):
        twin.send(datagram(A, 1000, B, 2000, b"%d" % number))
        bench.turn()
        packet = packets.parse(server.recv(100))
        assert packet is not None
        assert packet.datagram is not None
        assert (packet.source, packet.datagram.payload) == (socket.inet_aton(A), b"%d" % number)
        shown.append(packet.datagram.source_port)
    assert shown[0] == 1000 != shown[1]
    for number, (twin, port) in enumerate(zip(twins, shown, strict=True)):
        server.send(datagram(B, 2000, A, port, b"to %d" % number))
        bench.turn()
        assert twin.recv(100) == datagram(B, 2000, A, 1000, b"to %d" % number)


def test_an_error_is_returned_to_the_sender(bench: Bench) -> None:
    one, two = bench.attach(A), bench.attach(B)
    sent = datagram(A, 1000, B, 2000)
    one.send(sent)
    bench.turn()
    assert two.recv(100) == sent
    packet = packets.parse(sent)
    assert packet is not None
    error = packets.unreachable(packet, packets.Reason.PORT)
    assert error is not None
    two.send(error)
    bench.turn()
    assert one.recv(100) == error
    # About what was never sent nothing is passed on.
    other = packets.parse(datagram(C, 1000, B, 2000))
    assert other is not None
    two.send(packets.unreachable(other, packets.Reason.PORT) or b"")
    bench.turn()
    one.setblocking(False)
    with pytest.raises(BlockingIOError):
        one.recv(100)


@pytest.mark.security
def test_a_remote_host_cannot_reach_a_program_without_an_identity(bench: Bench) -> None:
    """Whatever its relay says: policy holds on both hosts."""
    known, unknown = A, "169.254.7.7"
    who = Identity(None, pack(unknown), (), 0, named=False)
    programs = [bench.attach(known), bench.attach(unknown, identity=who)]
    assert bench.relay._udp is not None
    for number, vip in enumerate((known, unknown), start=1):
        said = Datagram(
            DATA,
            0,
            b"",
            b"another!",
            1,
            number << 24,
            pack(B),
            pack(vip),
            1000,
            2000,
            (),
            b"payload",
            Party("", pack(B)),
        )
        bench.relay._udp._remote.on_datagram(said, ("192.0.2.1", 7), 0.0)
    assert programs[0].recv(100).endswith(b"payload")
    programs[1].setblocking(False)
    with pytest.raises(BlockingIOError):
        programs[1].recv(100)
    assert bench.stats["udp_misdirected"] == 1


@pytest.mark.security
def test_only_the_contacted_remote_peer_may_answer_from_any_port(bench: Bench) -> None:
    vip, life = "169.254.7.7", b"another!"
    who = Identity(None, pack(vip), (("group", "1"),), 0, named=False)
    client = bench.attach(vip, identity=who)
    client.settimeout(0)
    assert bench.relay._udp is not None
    across = bench.relay._udp._remote
    asked = packets.parse(datagram(vip, 1000, B, 69))
    assert asked is not None
    away = RemotePeer(("192.0.2.1", 7), life, DATA, 0, pack(vip), 0, pack(B), 69, ())
    across.open_flow(bench.relay._programs.get(1), asked.four_tuple, away, 0.0)

    def hears(
        kind: int = ANSWER,
        source: str = B,
        port: int = 1000,
        life: bytes = life,
        group: str = "1",
        *,
        is_known: bool = True,
    ) -> bool:
        ports = next(bench.numbers) + 5000, port
        tags = (("group", group),) if kind == DATA else ()
        party = Party("", pack(source), tags) if kind == DATA and is_known else None
        said = Datagram(kind, 0, b"", life, 1, 1 << 24, pack(source), pack(vip), *ports, tags, b"payload", party)
        across.on_datagram(said, ("192.0.2.1", 7), 0.0)
        try:
            packet = packets.parse(client.recv(100))
        except BlockingIOError:
            return False
        assert packet is not None
        assert packet.datagram == packets.UdpDatagram(*ports, b"payload")
        return True

    assert hears()
    assert hears(DATA)
    assert not hears(DATA, group="2")
    assert not hears(DATA, is_known=False)
    assert not hears(source=C)
    assert not hears(port=1001)
    assert not hears(life=b"a third!")
