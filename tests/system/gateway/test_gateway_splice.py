"""What one side of a spliced pair does, the other sees: through pipes, and when there are none."""

import os
import random
import select
import socket
from contextlib import suppress

import pytest

from appswitch.linux.sockets import splice, tcp, tcp_queues
from appswitch.linux.sockets.tcp import reset
from system.gateway.bench import bench

__all__ = ["bench"]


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
    assert bench.counted["gateway_bytes"] == sum(map(len, data.values()))
    bench.until(lambda: not bench.splices.count)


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


def send_more_than_the_reader_takes(bench, sender):
    """The gateway acknowledges it all, and keeps most of it. Returns the data."""
    bench.inner[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    data = random.Random(1).randbytes(50_000)
    assert sender.send(data) == len(data)
    bench.until(lambda: not tcp_queues.unacknowledged(sender))
    return data


@pytest.mark.extended
@pytest.mark.parametrize("size", [1, 50_000], ids=["delivered", "pending"])
def test_a_stalled_download_outlasts_the_servers_socket(bench, monkeypatch, size):
    monkeypatch.setattr(splice, "LINGER_TIMEOUT", 0)
    monkeypatch.setattr(splice, "HALF_CLOSED_KEEPALIVE_IDLE", 1)
    client, server = bench.pair(receive_buffer=2048)
    inner = bench.inner[1]
    inner.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    if size > 1:
        data = send_more_than_the_reader_takes(bench, server)
        inner.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)  # the gateway has not read as far as the FIN
    else:
        server.send(data := b"x")
    server.setsockopt(socket.IPPROTO_TCP, socket.TCP_LINGER2, 1)  # its tcp_fin_timeout
    server.close()
    bench.until(lambda: inner.fileno() < 0 or tcp.has_failed(inner))
    for _ in range(20):
        bench.loop.turn(0.001)
    assert bench.read_all(client) == (data, "end")
    bench.until(lambda: not bench.splices.count)
    assert not tcp.has_failed(client), "no reset follows"


def test_data_sent_before_a_reset_reaches_a_slow_reader(bench, monkeypatch):
    monkeypatch.setattr(splice, "LINGER_TIMEOUT", 1000)
    client, server = bench.pair(receive_buffer=2048)
    data = send_more_than_the_reader_takes(bench, server)
    reset(server)
    assert bench.read_all(client) == (data, "reset")


@pytest.mark.parametrize("half_close", [False, True], ids=["cut", "whole, but the reader writes"])
def test_a_reset_frees_a_pair_whose_reader_takes_nothing(bench, monkeypatch, half_close):
    monkeypatch.setattr(splice, "LINGER_TIMEOUT", 0.01)
    client, server = bench.pair(receive_buffer=2048)
    send_more_than_the_reader_takes(bench, server)
    if half_close:
        server.shutdown(socket.SHUT_WR)
        bench.fill(client)
    reset(server)
    bench.until(lambda: not bench.splices.count)
    assert tcp.has_failed(client)


def test_a_cut_stream_does_not_look_whole_when_its_error_was_swallowed(bench):
    client, server = bench.pair()
    reset(server)
    select.select([bench.inner[1]], [], [])
    assert bench.inner[1].getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)  # as a partial splice(2) does
    assert bench.read_all(client) == (b"", "reset")


@pytest.mark.parametrize("gives_up", [False, True])
def test_a_pair_stays_open_until_its_last_data_is_sent(bench, gives_up):
    client, server = bench.pair(receive_buffer=2048)
    bench.inner[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
    client.shutdown(socket.SHUT_WR)
    server.send(data := bytes(20_000))
    server.close()
    bench.until(lambda: bench.counted["gateway_bytes"] == len(data) and not bench.loop.turn(0.01))
    assert bench.splices.count == 1
    if gives_up:
        reset(client)
    else:
        assert bench.read_all(client) == (data, "end")
    bench.until(lambda: not bench.splices.count)


def test_a_whole_stream_in_the_send_buffer_survives_the_gateway(bench):
    client, server = bench.pair(receive_buffer=2048)
    bench.inner[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 17)
    server.send(data := bytes(20_000))
    server.close()
    bench.until(lambda: bench.counted["gateway_bytes"] == len(data) and not bench.loop.turn(0.01))
    for sock in bench.inner:
        sock.close()  # as when its process is killed
    assert bench.read_all(client) == (data, "end")


@pytest.mark.parametrize("order", [1, -1])
def test_a_reset_is_delivered_after_the_last_data(bench, order):
    one, other = bench.pair()[::order]
    other.send(b"unread")
    one.send(b"last")
    reset(one)
    assert bench.recv(other) == b"last"
    with pytest.raises(ConnectionResetError):
        bench.recv(other)


@pytest.mark.security
def test_a_slow_reader_neither_blocks_nor_leaks_data_to_other_pairs(bench):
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
