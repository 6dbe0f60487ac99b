"""The host's sockets for what leaves AppSwitch, on the machine's loopback."""

import os
import resource
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.process.credentials import SocketOwner
from appswitch.relay.egress.sockets import IDLE_TIMEOUT, EgressSocket, EgressSockets
from appswitch.relay.recovery.kept_sockets import KeptSockets
from appswitch.relay.udp.conntrack import capacity
from support.manual_clock import ManualClock
from support.modes import MYSELF
from support.program import DEADLINE

SOURCE = b"\x0a\0\0\1"


class Bench:
    """Outlets of one program, some of whose sockets are closed."""

    def __init__(self) -> None:
        self.clock = ManualClock(EventLoop, time.monotonic())
        self.loop, self.closed = self.clock.timers, set[int]()
        kept = KeptSockets(self.loop, None)  # nothing is kept, so there is no supervisor
        self.lost: list[EgressSocket] = []
        self.outlets = EgressSockets(
            self.loop,
            Mock(),
            kept,
            self._receive,
            self._unreachable,
            lambda one: one.port not in self.closed,
            self._expire,
            self.lost.append,
        )
        self.events: list[tuple[Any, ...]] = []

    def _receive(self, egress: EgressSocket, address: tuple[str, int], data: bytes, segment: int, _tos: int) -> None:
        self.events.append((egress.port, address, data, segment))

    def _unreachable(self, egress: EgressSocket, address: tuple[str, int], code: int) -> None:
        self.events.append((egress.port, address, None, code))

    def _expire(self, outlet: EgressSocket) -> None:
        self.outlets.close(outlet)

    def open(self, port: int, uid: int = MYSELF.uid) -> EgressSocket:
        program: Any = SimpleNamespace(namespace_id=0, id=1, max_segment=0, owner=SocketOwner(uid))
        program.open_outside = lambda create, _port: create()
        return self.outlets.get(program, SOURCE, port)

    def ports(self) -> set[int]:
        return {outlet.port for outlet in self.outlets.all()}


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bench]:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))  # as the relay does
    monkeypatch.setattr(resource, "getrlimit", lambda _: (65536, 65536))
    made = Bench()
    yield made
    for outlet in made.outlets.all():
        made.outlets.close(outlet)
    assert made.loop.next_timeout() is None
    made.loop.close()
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as made:
        made.bind(("127.0.0.1", 0))
        made.settimeout(DEADLINE)
        yield made


@pytest.mark.security
def test_the_hosts_socket_belongs_to_the_programs_user(bench: Bench, server: socket.socket) -> None:
    """Its firewall goes by that: `meta skuid` (nft(8))."""
    if os.geteuid() != 0:
        pytest.skip("only root has sockets of others")
    outlet = bench.open(1, uid=4711)
    bench.outlets.send(outlet, server.getsockname(), [b"?"], 0.0)
    port = server.recvfrom(10)[1][1]
    rows = [line.split() for line in Path("/proc/self/net/udp").read_text().splitlines()[1:]]
    assert [row[7] for row in rows if row[1].endswith(f":{port:04X}")] == ["4711"]


def test_an_error_is_reported_for_the_address_that_caused_it(bench: Bench, server: socket.socket) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as reserved:
        reserved.bind(("127.0.0.1", 0))
        nobody = reserved.getsockname()
    outlet = bench.open(1)
    for _ in range(2):  # what is sent to others meanwhile arrives
        assert bench.outlets.send(outlet, nobody, [b"lost"], 0.0) == 0
        assert bench.outlets.send(outlet, server.getsockname(), [b"arrives"], 0.0) == 0
        assert server.recv(10) == b"arrives"
    assert set(bench.events) == {(1, nobody, None, 111)}
    assert bench.outlets.send(outlet, nobody, [b"lost"], 0.0) == 0
    before = len(bench.events)
    bench.loop.turn(DEADLINE)
    assert bench.events[before:] == [(1, nobody, None, 111)]


def test_idle_outlets_stay_while_the_program_keeps_its_socket(bench: Bench) -> None:
    for port in (1, 2, 3):
        bench.open(port).last_used = bench.clock.now + (port == 3) * IDLE_TIMEOUT / 2
    bench.closed.update((2, 3))
    for left in ({1, 3}, {1}, {1}):
        bench.clock.advance(IDLE_TIMEOUT + 1)
        assert bench.ports() == left


def test_closed_outlets_are_evicted_first(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    limit = 1024
    monkeypatch.setattr("appswitch.relay.egress.sockets.MAX_PER_PROGRAM", limit)
    for port in range(capacity(limit)):
        bench.open(port).last_used = float(port)
    bench.closed.update((377, 700))
    bench.open(5000)
    assert bench.ports() == {*range(limit // 8 - 2, capacity(limit)), 5000} - {377, 700}
    assert [outlet.port for outlet in bench.lost] == list(range(limit // 8 - 2))


def test_a_program_that_keeps_its_sockets_open_gets_more_outlets(bench: Bench) -> None:
    """A resolver has a socket for each pending query, and an evicted outlet loses the reply."""
    for port in range(500):
        bench.open(port)
    assert bench.ports() == set(range(500))


def test_closed_sockets_do_not_raise_the_limit(bench: Bench) -> None:
    for port in range(500):
        bench.closed.add(bench.open(port).port)
    assert len(bench.ports()) <= capacity(256)


def test_the_limit_does_not_rise_if_descriptors_are_scarce(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (768, 768))
    for port in range(500):
        bench.open(port)
    assert len(bench.ports()) <= capacity(256)
