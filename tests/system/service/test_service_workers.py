"""Clients and servers that different workers serve."""

import os
import signal
from collections.abc import Callable

import pytest

from support import modes
from support.program import wait_until
from support.switch import Switch
from system.service.acting import Actor

Start = Callable[..., Actor]

pytestmark = [pytest.mark.extended, pytest.mark.parametrize("mode", modes.possible()[-1:], ids=str, indirect=True)]

TCP = ["--transport", "tcp"]
#: The address by SO_PEERNAME.
PEERNAME = "inet_ntoa(kept.getsockopt(SOL_SOCKET, 28, 16)[4:8])"


@pytest.fixture
def switch(new_switch: Callable[..., Switch]) -> Switch:
    made = new_switch()
    made.up("--workers", "2")
    return made


def restart_workers(switch: Switch) -> None:
    workers = {row["pid"] for row in switch.ask("status")["processes"] if row["role"].startswith("worker")}
    for pid in workers:
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: workers.isdisjoint(switch.processes()), lambda: "new workers")


def close(switch: Switch, actor: Actor) -> None:
    actor.close()
    wait_until(lambda: all(row["pid"] != actor.pid for row in switch.ask("ps")), lambda: "the end of the program")


def test_a_sweep_keeps_the_peers_of_open_connections(switch: Switch, own_actor: Start) -> None:
    server = own_actor("web")
    server("listener = listen(80); held = []")
    clients = []
    for address in ("10.9.0.2", "10.9.0.3"):
        clients.append(own_actor(ip=address, options=TCP))
        clients[-1]("sock = call('web', 80)")
        server("kept = take(listener)[0]; held.append(kept)")
    close(switch, clients[1])
    restart_workers(switch)
    size = (switch.run_dir / "state/ends-0").stat().st_size
    server.begin("for _ in range(4200): listener.accept()[0].close()")
    clients[0]("address = sock.getpeername()\nfor _ in range(4200): call(*address, AF_INET).close()")
    server.end()
    assert server("[sock.getpeername()[0] for sock in held]") == ["10.9.0.2", "10.9.0.3"]
    assert server(PEERNAME) == "10.9.0.3"
    assert (switch.run_dir / "state/ends-0").stat().st_size == size, "closed connections are swept"


def test_a_connection_without_a_record_has_no_peer(switch: Switch, own_actor: Start) -> None:
    server = own_actor("web", options=["--transport", "unix"])
    server("listener = listen(80); held = []")
    for transport in ("unix", "tcp", "tcp"):
        client = own_actor(options=["--transport", transport])
        client("sock = call('web', 80)")
        server("held.append(take(listener)[0])")
    server("second = listen(81)")
    client("def shared(): s = socket(); s.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1); s.bind(('', 20)); return s")
    client("a, b = shared(), shared(); a.connect(('web', 80)); b.connect(('web', 81))")
    server("held += [take(listener)[0], take(second)[0]]")
    close(switch, client)
    for path in switch.run_dir.glob("state/ends-*"):
        path.unlink()
    restart_workers(switch)
    for _ in range(5):
        server("kept = held.pop()")
        assert server.errno("kept.getpeername()") == server.errno(PEERNAME) == "ENOTCONN"
        assert server("kept.getsockname()") == ["0.0.0.0", 0]
        assert server("struct.unpack('3i', kept.getsockopt(SOL_SOCKET, SO_PEERCRED, 12))") == [0, -1, -1]
    assert server("socketpair()[0].getpeername()") == ""


def test_a_connection_keeps_its_peer_when_the_program_that_passed_it_on_exits(switch: Switch, own_actor: Start) -> None:
    old = own_actor("web", options=["--transport", "unix"])
    old("listener = listen(80)")
    new = own_actor(ip="10.9.0.2")
    new("sock = call('web', 80); door = socket(AF_UNIX, SOCK_DGRAM); door.bind('door')")
    old("kept = take(listener)[0]; door = socket(AF_UNIX, SOCK_DGRAM); door.connect('door')")
    old("send_fds(door, [b'.'], [kept.fileno()])")
    close(switch, old)
    new("kept = socket(AF_INET, SOCK_STREAM, 0, recv_fds(door, 1, 1)[1][0])")
    assert new("kept.getpeername()[0]") == "10.9.0.2"


def test_least_connections_counts_those_of_other_workers(own_actor: Start) -> None:
    busy = own_actor("web", options=["--balance", "least-connections", *TCP])
    busy("listener = listen(80); held = [(call('web', 80), take(listener)) for _ in range(8)]; greet(listener, 'busy')")
    client = own_actor()
    client("None")
    own_actor("web")("greet(listen(80), 'idle')")
    assert client("[hear('web', 80) for _ in range(6)]") == ["idle"] * 6


def test_the_handshake_offers_the_window_of_another_workers_listener(own_actor: Start) -> None:
    server = own_actor("web", options=TCP)
    server("listener = socket(); listener.setsockopt(SOL_SOCKET, SO_RCVBUF, 4096)")
    server("listener.bind(('', 80)); listener.listen()")
    segment = "call('web', 80).getsockopt(IPPROTO_TCP, TCP_MAXSEG)"
    client = own_actor()
    small = server(segment)
    assert client(segment) == small < 8192
    server("listener.setsockopt(SOL_SOCKET, SO_RCVBUF, 16384)")
    assert client(segment) == server(segment) > small
