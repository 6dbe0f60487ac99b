"""What one side of a spliced pair does, the other sees: through pipes, and when there are none."""

import os
import random
import select
import socket
from collections import Counter
from contextlib import ExitStack, suppress

import pytest

from appswitch.gateway.splice import Splices
from appswitch.linux.event_loop import EventLoop
from appswitch.peer.tcp import reset
from support.program import DEADLINE


class Bench:
    def __init__(self, stack, pipes):
        self.stack, self.loop, self.counted = stack, EventLoop(), Counter()
        self.splices = Splices(self.loop, self, pipes)
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    def add(self, name, count=1):
        self.counted[name] += count

    def pair(self, again=None):
        ends = [self.stack.enter_context(socket.create_connection(self.listener.getsockname())) for _ in range(2)]
        self.inner = [self.stack.enter_context(self.listener.accept()[0]) for _ in ends]
        self.splices.join(*self.inner, again)
        for end in ends:
            end.setblocking(False)
        return ends

    def until(self, condition):
        for _ in range(int(DEADLINE * 1000)):
            with suppress(BlockingIOError):
                if (found := condition()) is not False:
                    return found
            self.loop.turn(0.001)
        raise AssertionError("it did not happen")

    def recv(self, sock):
        return self.until(lambda: sock.recv(1 << 20))

    def fill(self, sock):
        """Send until nothing moves any more; how much."""
        sent = 0
        while True:
            try:
                sent += sock.send(b"x" * (1 << 18))
            except BlockingIOError:
                if not self.loop.turn(0.05):
                    return sent


@pytest.fixture(params=[1, 0], ids=["pipe", "copy"])
def bench(request):
    with ExitStack() as stack:
        yield Bench(stack, request.param)


def test_streams_of_many_pairs_arrive_whole_in_any_order_of_reads_and_writes(bench):
    chance = random.Random(1)
    other = {}
    for _ in range(3):
        client, server = bench.pair()
        other |= {client: server, server: client}
    data = {end: chance.randbytes(chance.choice([0, 10, 12 << 20])) for end in other}
    unsent, heard, reading = (
        {end: memoryview(data[end]) for end in other},
        {end: bytearray() for end in other},
        [*other],
    )
    while reading:
        end = chance.choice([*other])
        with suppress(BlockingIOError):
            if end in unsent and chance.random() < 0.8:
                unsent[end] = unsent[end][end.send(unsent[end][: chance.randrange(1 << 20)]) :]
                if not unsent[end]:
                    del unsent[end]
                    end.shutdown(socket.SHUT_WR)
            elif end in reading:
                heard[end] += (piece := end.recv(1 << 17))
                if not piece:
                    reading.remove(end)
        bench.loop.turn(0)
    assert all(heard[other[end]] == data[end] for end in other)
    assert (bench.splices.count, bench.counted["gateway_bytes"]) == (0, sum(map(len, data.values())))


def test_an_answer_passes_after_a_half_close_and_a_slow_reader_costs_no_work(bench):
    client, server = bench.pair()
    client.shutdown(socket.SHUT_WR)
    assert bench.recv(server) == b""
    sent = bench.fill(server)
    server.close()
    while piece := bench.recv(client):
        sent -= len(piece)
        bench.until(lambda: not bench.loop.turn(0))
    assert sent == 0


@pytest.mark.parametrize("order", [1, -1])
def test_a_reset_follows_the_last_words(bench, order):
    one, other = bench.pair()[::order]
    other.send(b"unread")
    one.send(b"last")
    reset(one)
    assert bench.recv(other) == b"last"
    with pytest.raises(ConnectionResetError):
        bench.recv(other)


def test_a_slow_reader_holds_nobody_up_and_its_data_reaches_nobody_else(bench):
    slow, sender = bench.pair()
    its = bench.inner[0]
    bench.fill(sender)
    for _ in ("while it has the pipe", "after it has gone"):
        client, server = bench.pair()
        client.send(b"mine")
        assert bench.recv(server) == b"mine"
        slow.close()
        bench.until(lambda: its.fileno() < 0)


def test_a_pair_that_ends_with_data_in_its_pipe_leaves_no_descriptor(bench):
    before = set(os.listdir("/proc/self/fd"))
    slow, sender = bench.pair()
    bench.fill(sender)
    slow.close()
    bench.until(lambda: not bench.splices.count)
    sender.close()
    assert len(os.listdir("/proc/self/fd")) <= len(before)


def test_an_urgent_byte_stays_urgent(bench):
    client, server = bench.pair()
    client.send(b"before!", socket.MSG_OOB)
    client.send(b"after")
    client.shutdown(socket.SHUT_WR)
    bench.until(lambda: bool(select.select([], [], [server], 0)[2]))
    assert server.recv(1, socket.MSG_OOB) == b"!"
    assert b"".join(iter(lambda: bench.recv(server), b"")) == b"beforeafter"


@pytest.mark.parametrize("said", [b"", b"request"])
def test_a_client_gets_another_server_only_if_nothing_has_passed(bench, said):
    tries = []
    client, server = bench.pair(lambda: tries.append(1))
    client.send(said)
    assert not said or bench.recv(server) == said
    reset(server)
    bench.until(lambda: not bench.splices.count)
    assert bool(tries) == (bench.inner[0].fileno() >= 0) == (not said)
