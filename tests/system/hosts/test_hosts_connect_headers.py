"""Connections at a service's real port, good and bad: a peer that writes its headers itself, byte by byte."""

import contextlib
import dataclasses
import os
import random
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from appswitch.model.service import Service
from appswitch.peer.header import window
from appswitch.trap.inbound import arrivals
from support import modes
from support.constants import environment_with
from support.hosts import Host, Hosts
from support.modes import Person
from support.program import wait_until
from system.generators.signalling import stopped
from system.hosts.by_hand import KEY, Caller, counters, fate, row_of, rows_of, tell, up
from system.service.acting import Actor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.security,
    pytest.mark.not_in("secure", "owners", "restart", reason="has no router, and copies the rows itself"),
]

Start = Callable[..., Actor]
Giving = Callable[..., tuple[Host, Caller, Service]]
Counted = Callable[[], dict[str, int]]


@pytest.fixture(scope="module")
def host(appswitch_command: Callable[[Person], Path]) -> Iterator[Hosts]:
    """A host with a switch; its neighbour has none, but a peer that writes its headers itself."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    lab = Hosts(2, appswitch_command)
    try:
        up(lab[0])
        yield lab
    finally:
        lab.close()


@pytest.fixture
def here(host: Hosts) -> Host:
    return host[0]


@pytest.fixture
def caller(host: Hosts) -> Caller:
    return Caller(host[1])


@pytest.fixture
def server(here: Host, actor_on: Start) -> Actor:
    """A program with a listener `l`."""
    program = actor_on(here, "server")
    program("l = listen(80)")
    return program


@pytest.fixture
def row(here: Host, server: Actor) -> Service:
    return row_of(here, "server")


@pytest.fixture
def counted(here: Host) -> Callable[[], dict[str, int]]:
    """Tells by how much the counters of arrivals have grown since the last time, those that have."""
    names = {"arrived", "denied", "strangers", "backlog_full"}
    last = counters(here)

    def look() -> dict[str, int]:
        nonlocal last
        before, last = last, counters(here)
        grown = {name: last[name] - before[name] for name in last}
        return {name: n for name, n in grown.items() if n and (name in names or name.startswith("header_"))}

    return look


def test_data_after_a_valid_header_arrives_intact(
    caller: Caller, row: Service, server: Actor, counted: Counted
) -> None:
    sock = caller.send(row, caller.header(row, client=("100.64.9.9", 4444), tags=(("a", "b"),)) + b"all of this")
    server("s, address = take(l)")
    assert server("[list(address), s.recv(100).decode()]") == [["100.64.9.9", 4444], "all of this"]
    assert server("story(s)") == [[server("gethostbyname('server')"), 80], ["100.64.9.9", 4444]]
    server("s.close()")
    assert fate(sock) == b""
    assert counted() == {"arrived": 1}


def test_a_header_may_come_byte_by_byte_and_the_server_speak_first(
    caller: Caller, row: Service, server: Actor, counted: Counted
) -> None:
    server("greet(l, 'first')")
    sock = caller.connect(row)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for byte in caller.header(row, tags=(("k", "v" * 200),)):
        sock.sendall(bytes([byte]))
    assert fate(sock) == b"first"  # without one byte more from the client
    assert counted() == {"arrived": 1}


def other_instance(row: Service) -> Service:
    return dataclasses.replace(row, instance=row.instance ^ 1)


def earlier_epoch(row: Service) -> Service:
    return dataclasses.replace(row, epoch=os.urandom(8))


def changed(header: bytes) -> bytes:
    return header[:-1] + bytes([header[-1] ^ 1])


BAD: dict[str, tuple[str, Callable[[Caller, Service], bytes]]] = {
    "no header": ("header_missing", lambda caller, row: b"GET / HTTP/1.1\r\nHost: server\r\n\r\n"),
    "an older PROXY header": ("header_missing", lambda caller, row: b"PROXY TCP4 1.1.1.1 2.2.2.2 1 2\r\n"),
    "of no command known": ("header_malformed", lambda caller, row: caller.header(row)[:12] + b"\x20\x00\0\0"),
    "too long": ("header_malformed", lambda caller, row: caller.header(row)[:14] + b"\xff\xff"),
    "no identity in it": (
        "header_malformed",
        lambda caller, row: caller.header(row)[:14] + b"\0\x0c" + caller.header(row)[16:28],
    ),
    "of another key": ("header_forged", lambda caller, row: Caller(caller.host, b"?" * 32).header(row)),
    "changed": ("header_forged", lambda caller, row: changed(caller.header(row))),
    "for another instance": ("header_misdirected", lambda caller, row: caller.header(other_instance(row))),
    "for another port": (
        "header_misdirected",
        lambda caller, row: caller.header(row, server=("100.64.1.1", 81)),
    ),
    "for another address": (
        "header_misdirected",
        lambda caller, row: caller.header(row, server=("100.64.1.1", 80)),
    ),
    "for loopback from elsewhere": (
        "header_misdirected",
        lambda caller, row: caller.header(row, server=("127.0.0.1", 80)),
    ),
    "for an earlier epoch": ("header_stale", lambda caller, row: caller.header(earlier_epoch(row))),
}


@pytest.mark.parametrize("how", list(BAD), ids=lambda how: how.replace(" ", "-"))
def test_each_bad_header_is_closed_and_counted(
    caller: Caller, row: Service, server: Actor, counted: Counted, how: str
) -> None:
    counter, make = BAD[how]
    assert fate(caller.send(row, make(caller, row) + b"data")) == "reset"
    assert counted() == {counter: 1}
    assert server("events(l, select.POLLIN, 0)") == 0


def test_a_replay_is_closed_and_counted(caller: Caller, row: Service, server: Actor, counted: Counted) -> None:
    header = caller.header(row)
    first = caller.send(row, header)
    server("s, _ = take(l)")
    for _ in range(2):
        assert fate(caller.send(row, header)) == "reset"
    assert counted() == {"arrived": 1, "header_replayed": 2}
    server("s.sendall(b'mine'); s.close()")
    assert fate(first) == b"mine"


def test_headers_are_checked_after_the_listener_has_closed(
    here: Host, caller: Caller, row: Service, server: Actor, actor_on: Start
) -> None:
    used, slow = caller.header(row), caller.header(row)
    with caller.send(row, used), caller.send(row, slow[:20]) as unfinished:
        server("take(l)")
        actor_on(here, "server")("greet(listen(80), 'new')")
        server("l.close()")
        assert fate(caller.send(row, caller.header(row))) == b"new"
        unfinished.sendall(slow[20:])
        assert fate(unfinished) == b"new"
    for header in (used, slow, Caller(caller.host, bytes(32)).header(row)):
        assert fate(caller.send(row, header)) == "reset"


def test_single_changed_bits_are_refused(caller: Caller, row: Service, counted: Counted) -> None:
    header = caller.header(row)
    chosen = random.Random(3).sample(range(8 * len(header)), 60)
    for bit in chosen:
        changed = bytearray(header)
        changed[bit // 8] ^= 1 << bit % 8
        # as long as the longest header that it may announce
        assert fate(caller.send(row, bytes(changed) + bytes(2048))) == "reset", f"bit {bit}"
    found = counted()
    assert set(found) <= {"header_missing", "header_malformed", "header_forged"}
    assert sum(found.values()) == len(chosen)


def test_a_truncated_header_is_closed_and_counted(caller: Caller, row: Service, counted: Counted) -> None:
    header = caller.header(row)
    for length in (0, 1, 11, 12, 15, 16, 17, len(header) - 1):
        sock = caller.send(row, header[:length])
        sock.shutdown(socket.SHUT_WR)
        assert fate(sock) == "reset", length
    assert counted() == {"header_missing": 8}


@pytest.fixture
def giving(
    appswitch_command: Callable[[Person], Path], actor_on: Start, tmp_path: Path, host: Hosts
) -> Iterator[Giving]:
    """Makes a host with a server, where a header is given so many seconds: the machine's speed decides nothing."""
    lab = Hosts(2, appswitch_command)

    def make(seconds: float, defer_accept: int = 1) -> tuple[Host, Caller, Service]:
        changed = {"peer.header_reader.HEADER_TIMEOUT": seconds, "peer.listening._DEFER_ACCEPT": defer_accept}
        environment = lab[0].environment() | environment_with(tmp_path, changed)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(lab[0], "environment", lambda: environment)
            up(lab[0])
        server = actor_on(lab[0], "server")
        stack.callback(server.close)
        server("l = listen(80); greet(l, 'served')")
        return lab[0], Caller(lab[1]), row_of(lab[0], "server")

    with contextlib.closing(lab), contextlib.ExitStack() as stack:
        yield make


def test_a_stalled_header_is_closed_after_a_while(giving: Giving) -> None:
    here, caller, row = giving(0.2)
    header = caller.header(row)
    for length in (0, 5, 16, len(header) - 1):
        with contextlib.suppress(ConnectionResetError), caller.send(row, header[:length]) as sock:
            assert fate(sock) == "reset"
    wait_until(lambda: counters(here)["header_timeout"] == 4, lambda: f"four, not {counters(here)}")


def test_stalled_headers_block_nothing_and_the_oldest_is_evicted(giving: Giving) -> None:
    here, caller, row = giving(3600)
    headers = [caller.header(row) for _ in range(arrivals.MAX_HEADERLESS + 1)]
    with contextlib.ExitStack() as stack:
        stalled = [stack.enter_context(caller.send(row, header[:20])) for header in headers]
        assert fate(stalled[0]) == "reset"
        assert fate(stack.enter_context(caller.send(row, caller.header(row)))) == b"served"
        for place in (1, -1):
            stalled[place].sendall(headers[place][20:])
            assert fate(stalled[place]) == b"served"
        assert counters(here)["header_timeout"] == 1


def test_a_host_that_has_sent_a_valid_header_may_send_many_late(giving: Giving) -> None:
    _, caller, row = giving(0.2)
    first, *headers = [caller.header(row) for _ in range(2 * arrivals.MAX_HEADERLESS)]
    with contextlib.ExitStack() as stack:
        assert fate(stack.enter_context(caller.send(row, first))) == b"served"
        socks = [stack.enter_context(caller.send(row, header[:20])) for header in headers]
        assert fate(socks[-1], 0.5) == "open"
        for sock, header in zip(socks, headers, strict=True):
            sock.sendall(header[20:])
            assert fate(sock) == b"served"


def test_the_policy_goes_by_the_header_s_tags(here: Host, caller: Caller, actor_on: Start, counted: Counted) -> None:
    program = actor_on(here, "ruled", tags=["group=1"])
    program("greet(listen(80), 'in')")
    row = row_of(here, "ruled")
    assert fate(caller.send(row, caller.header(row, tags=(("group", "1"),)))) == b"in"
    for tags in ((), (("group", "2"),)):
        assert fate(caller.send(row, caller.header(row, tags=tags))) == "reset"
    assert counted() == {"arrived": 1, "denied": 2}
    rows = [row for row in here.cli("denials", "-o", "json") if row["service"] == "ruled"]
    assert [(row["client"], row["tags"]) for row in rows] == [("100.64.9.9", []), ("100.64.9.9", ["group=2"])]


def test_a_header_that_waited_behind_incomplete_and_later_headers_is_accepted_once(
    here: Host, caller: Caller, actor_on: Start, counted: Counted
) -> None:
    program = actor_on(here, "crowded")
    program("l = listen(80, backlog=0)")
    row = row_of(here, "crowded")
    early, *later = [caller.header(row) for _ in range(2 * window.SIZE)]
    with contextlib.ExitStack() as stack:
        with stopped(here.role("worker-0")):  # otherwise it would hold the later clients back
            socks = [stack.enter_context(caller.send(row, header)) for header in later[-3:]]
            for _ in range(2 * arrivals.MAX_HEADERLESS):
                stack.enter_context(caller.send(row, early[:5]))
            socks += [stack.enter_context(caller.send(row, early)) for _ in range(2)]
        program("greet(l, 'in')")
        assert [fate(sock) for sock in socks] == [b"in"] * 4 + ["reset"]
        assert counted()["header_replayed"] == 1
    wait_until(lambda: not here.namespace.do("ss", "-Htn", f"sport = {row.real[1]}"), lambda: "their end")


def test_a_burst_whose_headers_follow_its_handshakes_is_served(giving: Giving) -> None:
    _, caller, row = giving(3600, defer_accept=3600)
    with contextlib.ExitStack() as stack:
        socks = [stack.enter_context(caller.connect(row)) for _ in range(2 * arrivals.MAX_HEADERLESS)]
        for sock in reversed(socks):
            sock.sendall(caller.header(row))
            assert fate(sock) == b"served"


def test_a_handshake_whose_last_step_is_dropped_outlasts_the_kernels_default(giving: Giving) -> None:
    here, caller, row = giving(3600)
    here.namespace.sysctl("net/ipv4/tcp_synack_retries", 0)  # one second
    here.namespace.drop(f"tcp dport {row.real[1]} tcp flags & syn == 0")
    with caller.send(row, caller.header(row)) as sock:
        assert fate(sock, 2) == "open"
        here.namespace.pass_all()
        assert fate(sock) == b"served"


def test_a_closed_listener_has_no_real_port_any_more(here: Host, caller: Caller, actor_on: Start) -> None:
    program = actor_on(here, "closing")
    program("l = listen(80)")
    row = row_of(here, "closing")
    waiting = caller.connect(row)
    program("l.close(); socket().getsockname()")
    wait_until(lambda: refused(caller, row), lambda: "the real port's end")
    with contextlib.suppress(ConnectionResetError):
        waiting.sendall(caller.header(row))
        assert fate(waiting) == "reset"


def refused(caller: Caller, row: Service) -> bool:
    try:
        caller.connect(row).close()
    except ConnectionRefusedError:
        return True
    return False


def test_after_too_many_senders_an_epoch_ends(hosts: Callable[..., Hosts], actor_on: Start) -> None:
    """Each sender is remembered, so there must be an end to it: all earlier headers are stale then."""
    lab = hosts(2)
    here, caller = lab[0], Caller(lab[1])
    up(here, senders=5)
    program = actor_on(here, "server")
    program("greet(listen(80), 'in')")
    row = row_of(here, "server")
    unused = caller.header(row)
    for n in range(5):
        assert row_of(here, "server") == row, n
        other = Caller(lab[1])
        assert fate(other.send(row, other.header(row))) == b"in"
    again = row_of(here, "server")
    assert (again.real, again.epoch != row.epoch, again.version > row.version) == (row.real, True, True)
    assert fate(caller.send(row, unused)) == "reset"
    assert fate(caller.send(row, caller.header(again))) == b"in"
    assert counters(here)["header_stale"] == 1


def test_a_real_port_and_its_connections_survive_the_worker(
    here: Host, caller: Caller, row: Service, server: Actor, counted: Counted
) -> None:
    """While there is none connections wait; the next one knows which headers have been used."""
    used, late = caller.header(row), caller.header(row)
    caller.send(row, used)
    server("s, _ = take(l)")
    assert counted() == {"arrived": 1}
    for _ in range(2):  # the second time it has inherited all itself
        supervisor, worker = here.role("supervisor"), here.role("worker-0")
        os.kill(supervisor, signal.SIGSTOP)
        try:
            os.kill(worker, signal.SIGKILL)
            waiting, replayed = caller.send(row, late + b"late"), caller.send(row, used)
            assert fate(replayed, 0.1) == "open"
        finally:
            os.kill(supervisor, signal.SIGCONT)
        server("s, _ = take(l)")
        assert server("s.recv(4).decode()") == "late"
        waiting.close()
        assert fate(replayed) == "reset"
        assert counted() == {"arrived": 1, "header_replayed": 1}
        assert row_of(here, "server") == row
        used, late = late, caller.header(row)
    server("l.close(); socket().getsockname()")
    wait_until(lambda: refused(caller, row), lambda: "the real port's end, though others have copies")


# places in a cluster ---------------------------------------------------------------------------------------


def test_joining_moving_and_leaving(hosts: Callable[..., Hosts], actor_on: Start) -> None:
    lab = hosts(2)
    here, caller = lab[0], Caller(lab[1])
    up(here, "--workers", "2", host="", address="", bind="", keys=())
    program, own, client = actor_on(here, "mover"), actor_on(here, "own"), actor_on(here)
    program("greet(listen(80), 'in')")
    own("l = listen(81, '127.0.0.1')")
    client("l = listen(82)")

    def rows_at(mover: str, own: str) -> bool:
        """Each worker opens its own programs' real ports anew: the two rows do not change at the same moment."""
        return {row.port: row.real[0] for row in rows_of(here) if not row.alone} == {80: mover, 81: own}

    [alone] = [row for row in rows_of(here) if row.alone]
    [before] = rows_of(here, "mover")
    assert (before.real[0], before.epoch) == ("127.0.0.1", b"")
    assert rows_of(here, "own")[0].real == ("", 0)
    assert here.namespace.call(lambda: fate(socket.create_connection(before.real))) == "reset"
    assert counters(here)["strangers"] == 1

    tell(here)
    wait_until(lambda: rows_at(here.address, here.address), lambda: "real ports at the host's address")
    [joined], [loopback] = rows_of(here, "mover"), rows_of(here, "own")
    assert joined.version > before.version
    assert fate(caller.send(joined, caller.header(joined))) == b"in"
    # A listener on loopback is for others of its virtual IP, on other hosts too.
    assert loopback.real[0] == here.address
    inside = caller.header(loopback, client=("127.0.0.1", 99), server=("127.0.0.1", 81))
    sock = caller.send(loopback, inside)
    assert own("take(l)[1][0]") == "127.0.0.1"
    sock.close()

    here.namespace.ip("addr add 10.77.0.51/24 dev eth0")
    tell(here, address="10.77.0.51", bind="10.77.0.51", port_range=(23000, 23001))
    wait_until(lambda: rows_at("10.77.0.51", "10.77.0.51"), lambda: "real ports at the new address")
    [moved] = rows_of(here, "mover")
    assert moved.real[1] in (23000, 23001)
    assert moved.epoch != joined.epoch
    assert refused(caller, joined)
    assert fate(caller.send(moved, caller.header(joined))) == "reset"
    assert fate(caller.send(moved, caller.header(moved))) == b"in"
    # There is a port for each of two services, and none for a third: that is reached on this host alone.
    program("more = listen(83)")
    [third] = [row for row in rows_of(here, "mover") if row.port == 83]
    assert (third.real, third.epoch) == (("", 0), b"")
    client(f"call('{program('gethostbyname(chr(109)+chr(111)+chr(118)+chr(101)+chr(114))')}', 83).close()")

    tell(here, host="", address="", bind="", keys=())
    program("more.close()")
    wait_until(lambda: rows_at("127.0.0.1", ""), lambda: "real ports on loopback")
    assert rows_of(here, "mover")[0].epoch == b""
    assert rows_of(here, "own")[0].real == ("", 0)
    assert alone in rows_of(here)


def test_keys_change_without_a_pause(here: Host, caller: Caller, row: Service, server: Actor) -> None:
    server("greet(l, 'in')")
    other = Caller(caller.host, b"n" * 32)
    try:
        tell(here, keys=(KEY, b"n" * 32))
        wait_until(lambda: fate(other.send(row, other.header(row))) == b"in", lambda: "the second key")
        assert fate(caller.send(row, caller.header(row))) == b"in"
        tell(here, keys=(b"n" * 32,))
        wait_until(lambda: fate(caller.send(row, caller.header(row))) == "reset", lambda: "the first key's end")
        assert fate(other.send(row, other.header(row))) == b"in"
    finally:
        tell(here)
    wait_until(lambda: fate(caller.send(row, caller.header(row))) == b"in", lambda: "the first key again")
    assert row_of(here, "server") == row
