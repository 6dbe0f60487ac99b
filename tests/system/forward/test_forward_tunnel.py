"""Both ends of a tunnel in the test's own thread: what one peer of a stream does, the other sees."""

import itertools
import os
import random
import select
import socket
from contextlib import ExitStack, suppress

import pytest

from appswitch.features.forward import protocol, stream, tunnel
from appswitch.features.forward.protocol import HEADER, FrameKind
from appswitch.features.forward.tunnel import Tunnel
from appswitch.linux.sockets import splice, tcp_queues
from appswitch.linux.sockets.tcp import has_failed, reset
from system.gateway.bench import Bench


class TunnelBench(Bench):
    def __init__(self, stack):
        super().__init__(stack, pipes=0)
        self.reasons = []
        self._numbers = itertools.count(1)
        there = os.pipe()
        back = os.pipe()
        self.ends = [
            Tunnel(self.loop, incoming, outgoing, lambda *_: None, self.reasons.append)
            for incoming, outgoing in ((back[0], there[1]), (there[0], back[1]))
        ]
        for end in self.ends:
            stack.callback(end.close)

    def pair(self, receive_buffer=None):
        peers, inner = zip(self.direct(receive_buffer), self.direct(), strict=True)
        number = next(self._numbers)
        if receive_buffer:
            inner[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, receive_buffer)
        for end, sock in zip(self.ends, inner, strict=True):
            end.add_stream(number).attach(socket.socket(fileno=sock.detach()))
        return peers

    def await_no_streams(self):
        self.until(lambda: not any(end.streams for end in self.ends))


@pytest.fixture
def bench():
    with ExitStack() as stack:
        yield TunnelBench(stack)


def test_streams_arrive_whole_in_any_order_of_reads_and_writes(bench):
    chance = random.Random(1)
    other = {}
    for _ in range(4):
        client, server = bench.pair()
        other |= {client: server, server: client}
    sizes = [0, 10, protocol.MIN_WINDOW, 9 << 20] * 2
    data = dict(zip(other, map(chance.randbytes, chance.sample(sizes, len(sizes))), strict=True))
    unsent = {peer: memoryview(data[peer]) for peer in other}
    received = {peer: bytearray() for peer in other}
    reading = set(other)
    while reading:
        peer = chance.choice([*other])
        with suppress(BlockingIOError):
            if peer in unsent and chance.random() < 0.8:
                unsent[peer] = unsent[peer][peer.send(unsent[peer][: chance.randrange(1 << 20)]) :]
                if not unsent[peer]:
                    del unsent[peer]
                    peer.shutdown(socket.SHUT_WR)
            elif peer in reading:
                received[peer] += (piece := peer.recv(1 << 17))
                if not piece:
                    reading.remove(peer)
        bench.loop.turn(0)
    assert all(received[other[peer]] == data[peer] for peer in other)
    bench.await_no_streams()


def test_a_slow_reader_holds_up_neither_memory_nor_other_streams(bench):
    slow, sender = bench.pair()
    sent = bench.fill(sender)
    assert 0 < bench.ends[0].streams[1]._queued <= protocol.window(1)
    assert sent - tcp_queues.unsent(sender) - tcp_queues.unread(slow) < 2 * protocol.window(1)  # with the kernel's part
    client, server = bench.pair()
    server.send(b"mine")
    assert bench.recv(client) == b"mine"
    sender.close()
    while piece := bench.recv(slow):
        sent -= len(piece)
    assert sent == 0


def test_data_sent_before_a_reset_reaches_a_slow_reader(bench, monkeypatch):
    for module in (splice, stream):
        monkeypatch.setattr(module, "LINGER_TIMEOUT", 1000)
    client, server = bench.pair(receive_buffer=4096)
    data = random.Random(1).randbytes(80_000)
    assert server.send(data) == len(data)
    bench.until(lambda: not tcp_queues.unacknowledged(server))
    reset(server)
    assert bench.read_all(client) == (data, "reset")
    bench.await_no_streams()


@pytest.mark.parametrize("who_resets", [0, 1], ids=["reader", "sender"])
def test_a_reset_frees_a_stream_that_is_stalled(bench, monkeypatch, who_resets):
    for module in (splice, stream):
        monkeypatch.setattr(module, "LINGER_TIMEOUT", 0.01)
    peers = bench.pair(receive_buffer=2048)
    bench.fill(peers[1])
    reset(peers[who_resets])
    bench.await_no_streams()
    assert has_failed(peers[1 - who_resets])


def test_a_sender_learns_that_its_peer_has_closed(bench):
    client, server = bench.pair()
    client.close()
    with pytest.raises(ConnectionError):
        bench.until(lambda: not server.send(b"x"))
    bench.await_no_streams()


def test_an_urgent_byte_stays_urgent(bench):
    client, server = bench.pair()
    client.send(b"before!", socket.MSG_OOB)
    client.send(b"after")
    client.shutdown(socket.SHUT_WR)
    bench.until(lambda: bool(select.select([], [], [server], 0)[2]))
    assert server.recv(1, socket.MSG_OOB) == b"!"
    assert bench.read_all(server) == (b"beforeafter", "end")


def test_a_silent_link_is_given_up_and_an_idle_one_is_not(monkeypatch):
    monkeypatch.setattr(tunnel, "PING_INTERVAL", 0.001)
    with ExitStack() as stack:
        bench = TunnelBench(stack)
        client, _ = bench.pair()
        for _ in range(200):
            bench.loop.turn()
        assert not bench.reasons
        monkeypatch.setattr(bench.ends[1], "write", lambda _: None)
        assert bench.read_all(client) == (b"", "reset")
        assert "nothing has arrived" in bench.reasons[0]


@pytest.mark.security
@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (HEADER.pack(FrameKind.DATA, 1, protocol.MIN_WINDOW + 1) + bytes(protocol.MIN_WINDOW + 1), "beyond its credit"),
        (HEADER.pack(FrameKind.CREDIT, 1, 0), "invalid number"),
        (b"You have new mail.\n", "not a frame"),
    ],
    ids=["credit", "number", "text"],
)
def test_an_invalid_frame_ends_the_tunnel(bench, frame, reason):
    client, _ = bench.pair()
    bench.ends[1].write(frame)
    assert bench.read_all(client) == (b"", "reset")
    assert reason in bench.reasons[0]
