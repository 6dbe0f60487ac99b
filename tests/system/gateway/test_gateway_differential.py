"""Random orders of write, stall, half-close, close and reset: a spliced pair behaves like a direct connection."""

import errno
import select
import socket
from random import Random

import pytest

from appswitch.linux.sockets import splice, tcp_queues
from appswitch.linux.sockets.tcp import reset
from system.gateway.bench import bench

__all__ = ["bench"]

#: A side stalls for as long as it draws no "read".
ACTIONS = {"write": 6, "read": 3, "half-close": 1.5, "close": 1, "reset": 1}


def script(seed):
    """Steps: a side (0 or 1), an action, and a number from 0 to 1 for its size."""
    chance = Random(seed)
    actions = chance.choices([*ACTIONS], [*ACTIONS.values()], k=chance.randrange(2, 16))
    return [(chance.randrange(2), action, chance.random()) for action in actions]


def act(sock, action, data):
    """The call's result, or the name of its error."""
    calls = {
        "write": lambda: sock.send(data),
        "read": lambda: sock.recv(len(data)),
        "half-close": lambda: sock.shutdown(socket.SHUT_WR),
        "close": sock.close,
        "reset": lambda: reset(sock),
    }
    try:
        return calls[action]()
    except OSError as error:
        return errno.errorcode[error.errno]


def visible(ends):
    """What the programs can see without changing anything."""

    def of(sock):
        poll = select.poll()
        poll.register(sock, select.POLLIN | select.POLLRDHUP)
        return [events for _, events in poll.poll(0)], tcp_queues.unread(sock)

    return [of(sock) for sock in ends if sock.fileno() >= 0]


def compare_calls(bench, seed):
    direct, spliced = bench.direct(), bench.pair()
    for side, action, size in script(seed):
        data = Random(size).randbytes(1 + int(size * 2000))
        assert act(spliced[side], action, data) == act(direct[side], action, data)
        bench.until(lambda: visible(spliced) == visible(direct))
    for sock in (*direct, *spliced):
        sock.close()


def each_seed(bench, seeds, run):
    for seed in seeds:
        try:
            run(bench, seed)
            bench.until(lambda: not bench.splices.count)
        except AssertionError as error:
            error.add_note(f"seed {seed}: {script(seed)}")
            raise
        bench.stack.close()
        bench.listener = bench.stack.enter_context(socket.create_server(("127.0.0.1", 0)))


@pytest.mark.parametrize("seeds", [range(100), pytest.param(range(100, 1000), marks=pytest.mark.extended)], ids=str)
def test_each_call_has_the_same_result(bench, seeds):
    each_seed(bench, seeds, compare_calls)


class Peer:
    """One end. `acknowledged`: bytes that its peer's kernel is known to have taken. `errors`: those of its calls."""

    def __init__(self, sock):
        self.sock, self.sent, self.received = sock, b"", b""
        self.acknowledged, self.errors, self.at_end, self.sent_fin = 0, set(), False, False

    def step(self, action, data):
        if self.sock.fileno() < 0:
            return
        if action in ("close", "reset"):
            self.acknowledged = len(self.sent) - tcp_queues.unacknowledged(self.sock)
        self.sent_fin |= action == "half-close" or (action == "close" and not tcp_queues.unread(self.sock))
        match action, act(self.sock, action, data):
            case _, str(error):
                self.errors.add(error)
            case "write", int(size):
                self.sent += data[:size]
            case "read", bytes(piece):
                self.received += piece
                self.at_end = not piece

    def has_read_all(self):
        self.step("read", bytes(1 << 16))
        return self.at_end or self.sock.fileno() < 0


def check_streams(bench, ends, seed):
    """With full buffers the sizes differ from a direct connection's, so both are held to TCP's guarantees."""
    peers = [Peer(sock) for sock in ends]
    for side, action, size in script(seed):
        peers[side].step(action, Random(size).randbytes(1 + int(size * 100_000)))
        for _ in range(int(size * 1000) % 4):
            bench.loop.turn(0)
    for peer in peers:
        peer.step("half-close", b"")
    bench.until(lambda: all([peer.has_read_all() for peer in peers]))  # noqa: C419
    for reader, writer in (peers, peers[::-1]):
        assert writer.sent.startswith(reader.received)
        if reader.sock.fileno() < 0:
            continue
        assert len(reader.received) >= writer.acknowledged, "data that preceded a close or reset was lost"
        if writer.sock.fileno() >= 0 or "ECONNRESET" not in reader.errors:
            assert writer.sent_fin, "a cut stream looked whole"
            assert len(reader.received) == len(writer.sent)
    for peer in peers:
        peer.sock.close()


def compare_streams(bench, seed):
    spliced = bench.pair(receive_buffer=8192)
    for sock in bench.inner:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 16384)
    for ends in (bench.direct(receive_buffer=8192), spliced):
        check_streams(bench, ends, seed)


@pytest.mark.parametrize("seeds", [range(15), pytest.param(range(15, 150), marks=pytest.mark.extended)], ids=str)
def test_streams_keep_the_same_guarantees_when_buffers_are_full(bench, monkeypatch, seeds):
    monkeypatch.setattr(splice, "LINGER_TIMEOUT", 1000)
    each_seed(bench, seeds, compare_streams)
