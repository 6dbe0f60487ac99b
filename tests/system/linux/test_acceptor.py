"""The accept loop, under both event loops."""

import errno
import os
import resource
import select
import socket
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace

import pytest

from appswitch.linux.events.acceptor import BATCH, Acceptor
from appswitch.linux.events.event_loop import EventLoop
from appswitch.table.telemetry.counters import Counters
from appswitch.trap.events import Events


@pytest.fixture(params=["EventLoop", "Events"])
def bench(request, tmp_path):
    with ExitStack() as stack:
        loop = EventLoop() if request.param == "EventLoop" else Events(Counters(str(tmp_path / "counters")))
        stack.enter_context(closing(loop._epoll))
        if isinstance(loop, Events):
            stack.callback(os.close, loop.alarm)
            stack.callback(os.close, loop._placeholder)
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=2 * BATCH))
        listener.setblocking(False)
        bench = SimpleNamespace(loop=loop, listener=listener, accepted=[], errors=[], shutdowns=[], then=lambda: None)

        def on_accept(fd, address):
            os.close(fd)
            bench.accepted.append(address)
            bench.then()

        def connect():
            return stack.enter_context(socket.create_connection(listener.getsockname())).getsockname()

        bench.connect, bench.turn = connect, loop.turn if isinstance(loop, EventLoop) else loop.wait
        bench.is_awake = lambda: bool(select.select([loop._epoll], [], [], 0)[0])
        bench.acceptor = Acceptor(
            loop, listener.fileno(), on_accept, bench.errors.append, on_shutdown=lambda: bench.shutdowns.append(True)
        )
        bench.acceptor.start()
        yield bench


@contextmanager
def no_descriptors():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_exhaustion_pauses_the_acceptor_and_loses_no_client(bench):
    clients = [bench.connect()]
    bench.turn()
    clients += [bench.connect(), bench.connect()]
    with no_descriptors():
        bench.turn()
    assert [error.errno for error in bench.errors] == [errno.EMFILE]
    assert not bench.is_awake(), "the loop would spin"
    while len(bench.accepted) < len(clients):
        assert bench.loop.next_timeout() is not None or bench.is_awake()
        bench.turn()
    assert bench.accepted == clients


def test_exhaustion_in_the_handler_pauses_too(bench):
    def fail():
        raise OSError(errno.ENOMEM, "no memory")

    bench.then = fail
    bench.connect(), bench.connect()
    bench.turn()
    assert (len(bench.accepted), len(bench.errors), bench.is_awake()) == (1, 1, False)


def test_stop_during_a_pause_cancels_the_retry(bench):
    bench.connect()
    with no_descriptors():
        bench.acceptor.accept_pending()
    assert bench.acceptor.started
    bench.acceptor.stop()
    assert bench.loop.next_timeout() is None


def test_a_turn_accepts_one_batch_and_the_handler_can_stop_it(bench):
    for _ in range(BATCH + 2):
        bench.connect()
    bench.turn()
    assert len(bench.accepted) == BATCH
    bench.then = bench.acceptor.stop
    bench.turn()
    assert (len(bench.accepted), bench.is_awake()) == (BATCH + 1, False)


def test_shutdown_of_the_listener_stops_the_acceptor(bench):
    bench.listener.shutdown(socket.SHUT_RDWR)
    bench.turn()
    assert (bench.shutdowns, bench.acceptor.started, bench.is_awake()) == ([True], False, False)
