"""The switch's processes may die: what stands goes on, and the rest is as before in a moment."""

import contextlib
import os
import signal
import socket
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from support import modes
from support.needs import need
from support.program import DEADLINE, wait_until
from support.switch import Switch
from system.service.acting import Actor
from system.service.killing import kill, status

Start = Callable[..., Actor]


def table(switch: Switch) -> list[dict[str, Any]]:
    """What identifies the rows; the real address may be another after a restart."""
    keys = ("name", "vip", "port", "instance", "program", "bound", "listener", "tags")
    return [{key: row[key] for key in keys} for row in switch.services()]


@pytest.mark.slow
@pytest.mark.parametrize("role", ["worker-0", "supervisor"])
def test_programs_do_not_notice_the_death_of_a_switch_process(switch: Switch, own_actor: Start, role: str) -> None:
    server, client, parked = own_actor("web", tags=["group=1"]), own_actor(tags=["group=1"]), own_actor("parked")
    server("l = listen(80); lo = listen(81, '127.0.0.1'); six = listen(82, '::')")
    client("s = call('web', 80); t = call('web', 82)")
    server("c, where = take(l); d, _ = take(six)")
    for program, sock in ((client, "s"), (client, "t"), (server, "c"), (server, "d")):
        program(f"told_{sock} = story({sock})")
    parked("l = listen(80)")
    parked.begin("sock, where = l.accept()")
    assert parked.still_busy(0.1)
    before = table(switch)
    assert len(before) == 4

    kill(switch, role)  # with the supervisor all others end, but the keeper

    # Established connections were never touched, and tell the same story.
    client("s.sendall(b'ping'); t.sendall(b'pong')")
    assert server("[c.recv(4).decode(), d.recv(4).decode()]") == ["ping", "pong"]
    for program, sock in ((client, "s"), (client, "t"), (server, "c"), (server, "d")):
        assert program(f"story({sock}) == told_{sock}")
    # Listeners and rows are there; what was parked goes on; what is new works.
    assert table(switch) == before
    assert parked.still_busy(0.05)
    free = own_actor()
    free("s = call('parked', 80); s.sendall(b'hello')")
    parked.end()
    assert parked("sock.recv(5).decode()") == "hello"
    client("s2 = call('web', 80); t2 = call('web', 82)")
    assert server("take(l)[1][0]") == client("s2.getsockname()[0]")
    assert server("take(six)[1][0]") == "::ffff:" + client("t2.getsockname()[0]")
    server("s = call('127.0.0.1', 81)")
    assert server("take(lo)[1][0]") == "127.0.0.1"
    # Policy, port space and the end of a listener are as ever.
    assert free("outcome('web', 80)") == "EACCES"
    assert server.errno("listen(80)") == "EADDRINUSE"
    server("l.close()")
    assert client("outcome('web', 80)") == "ECONNREFUSED"
    server("l = listen(80); greet(l, 'new')")
    assert client("hear('web', 80)") == "new"
    rows = {row["port"]: row for row in switch.services("web")}
    assert set(rows) == {80, 81, 82}
    # Strangers are turned away by the next worker too.
    host, port = rows[82]["address"].split(":")
    real = (host, int(port))
    with contextlib.suppress(ConnectionError), socket.create_connection(real, timeout=DEADLINE) as stranger:
        assert stranger.recv(1) == b""
    assert server("events(six, select.POLLIN, 0)") == 0


@pytest.mark.extended
def test_an_older_epoll_follows_a_socket_that_connects(switch: Switch, own_actor: Start) -> None:
    """nginx registers a socket before it connects to an upstream."""
    own_actor("web")("greet(listen(80), 'hello')")
    client = own_actor(options=["--transport", "unix"])  # which replaces its socket
    client("e, address = select.epoll(), gethostbyname('web')")
    kill(switch, "supervisor")
    for _ in range(2):  # in Python, then in the compiled core
        client("s = socket(); s.setblocking(False); e.register(s, select.EPOLLIN | select.EPOLLET); e.poll(0)")
        client("s.connect_ex((address, 80))")
        assert client("[number for number, _ in e.poll(TIMEOUT)] == [s.fileno()]")
        client("s.close()")


_OPTIONS = """
SET = {(IPPROTO_TCP, TCP_NODELAY): 1, (SOL_SOCKET, SO_KEEPALIVE): 1, (SOL_SOCKET, SO_RCVBUF): 30000}
LATER = {(IPPROTO_TCP, TCP_KEEPIDLE): 77}
def options(sock):
    return [sock.getsockopt(*key) for key in (*SET, *LATER)] + [sock.getsockopt(SOL_SOCKET, SO_RCVTIMEO, 16).hex()]
l = socket(AF_INET6)
l.setsockopt(SOL_SOCKET, SO_RCVTIMEO, (50).to_bytes(16, 'little'))
for key, value in SET.items():
    l.setsockopt(*key, value)
l.bind(('::', 80)); l.listen()
for key, value in LATER.items():
    l.setsockopt(*key, value)
"""


@pytest.mark.extended
@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_a_listener_keeps_its_options(switch: Switch, own_actor: Start, transport: str) -> None:
    """HAProxy compares them before it takes a listener over at a reload."""
    server, client = own_actor("web", options=["--transport", transport]), own_actor()
    server(_OPTIONS)

    def seen() -> list[object]:
        client("held = call('web', 80)")
        return list(server("options(l), options(l.accept()[0]), l.getsockopt(IPPROTO_IPV6, IPV6_V6ONLY)"))

    wanted = [1, 1, 60000, 77, (50).to_bytes(16, "little").hex()]
    assert seen() == [wanted, wanted, 0]
    kill(switch, "supervisor")
    assert seen() == [wanted, wanted, 0]


def test_waiting_calls_survive_the_worker(switch: Switch, own_actor: Start) -> None:
    """connect() for room in an accept queue, accept() with a time-out, and poll()."""
    server, waiting, timed, polling = own_actor("busy"), own_actor(), own_actor("timed"), own_actor("polling")
    server("l = listen(80, backlog=0)")
    own_actor()("first = call('busy', 80)")
    waiting.begin("s = call('busy', 80)")
    timed("l = listen(80); l.settimeout(None); l.setsockopt(SOL_SOCKET, SO_RCVTIMEO, struct.pack('qq', 1, 0))")
    timed.begin("outcome_of(lambda: l.accept())")
    polling("l = listen(80)")
    polling.begin("take(l)[1][0]")
    assert waiting.still_busy(0.2)

    kill(switch, "worker-0")

    assert waiting.still_busy(0.1)
    server("take(l)")
    waiting.end()
    server("take(l)")
    assert timed.end() == "EAGAIN"
    client = own_actor()
    client("s = call('polling', 80)")
    assert polling.end() == client("s.getsockname()[0]")


@pytest.mark.extended
@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGKILL])
def test_workers_end_while_many_connect(switch: Switch, own_actor: Start, ending: signal.Signals) -> None:
    server, clients = own_actor("busy"), [own_actor(options=["--transport", kind]) for kind in ("unix", "tcp")]
    server("accepting = Accepting(listen(80))")
    for client in clients:
        client("calling = Calling('busy', 80)")
    for _ in range(8):
        heard = server("accepting.count")
        kill(switch, "worker-0", signal=ending)
        wait_until(lambda: server("accepting.count") > heard + 20, lambda: "connections")  # noqa: B023
    seen: Counter[str] = Counter()
    for client in clients:
        seen.update(client("calling.stop()"))
    wrong = server("accepting.wrong")
    if ending == signal.SIGTERM:
        # Between two calls: nothing is lost.
        assert (set(seen), wrong) == ({"heard"}, [])
    else:
        # A connection may be lost on its way, and is seen to be; connect() is never refused for another's death.
        assert set(seen) <= {"heard", "ended", "ECONNRESET", "EPIPE"}
        # The one fault that is known (docs/reference/switch.md).
        assert set(wrong) <= {0}


@pytest.mark.extended
def test_dns_works_again_when_the_relay_was_killed(switch: Switch, own_actor: Start) -> None:
    server, client = own_actor("web"), own_actor()
    server("greet(listen(80), 'web')")
    assert client("hear('web', 80)") == "web"
    kill(switch, "relay")
    assert client("hear('web', 80)") == "web"
    digging = switch.check([need("dig"), "+short", "+tcp", "@127.0.0.1", "web"], status=0)
    assert digging.stdout.split() == [client("gethostbyname('web')")]
    # Both at once, and nobody waits for them to be back.
    now, _ = status(switch)
    for role in ("relay", "worker-0"):
        os.kill(now[role], signal.SIGKILL)
    assert client("hear('web', 80)") == "web"
    assert own_actor("later")("hear('web.appswitch', 80)") == "web"


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str, indirect=True)
def test_a_stalled_supervisor_blocks_no_program(switch: Switch, own_actor: Start) -> None:
    """Workers tell it of each listener: here of more than the line to it has room for."""
    many, server, client = own_actor("many"), own_actor("web"), own_actor()
    server("greet(listen(80), 'web')")
    supervisor = status(switch)[0]["supervisor"]
    os.kill(supervisor, signal.SIGSTOP)
    try:
        many("ls = [listen(port) for port in range(1000, 1500)]")
        assert client("hear('web', 80)") == "web"
    finally:
        os.kill(supervisor, signal.SIGCONT)
    # It hears all in the end: the ports are kept taken for the next worker.
    held = f"/proc/{supervisor}/fd"
    wait_until(lambda: len(os.listdir(held)) > 500, lambda: f"{len(os.listdir(held))} descriptors to be handed on")
    kill(switch, "worker-0")
    assert many.errno("listen(1499)") == "EADDRINUSE"
    many("greet(ls[-1], 'many')")
    assert client("hear('many', 1499)") == "many"
