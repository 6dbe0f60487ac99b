"""`--health-cut` also closes the connections that a hung server has not accepted, wherever they wait."""

import errno
import select
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from support.program import DEADLINE, wait_until
from system.health.pools import await_states, taught
from system.health.src.waiting import count_open
from system.hosts.by_hand import row_of
from system.kernel.using import need_hooks
from system.service.paused_ports import is_paused

WAITING = (Path(__file__).parent / "src/waiting.py").read_text()
CHECK = ["--health-interval=0.5", "--health-failures=1", "--health-successes=1"]
KERNEL = ["--generator=kernel"]
SLOW, EXTENDED = pytest.mark.slow, pytest.mark.extended


def count_recoveries(host):
    return (host.run_dir / "switch.log").read_text().count("is healthy again")


def start_short_queue(actor_on, host, name, *options):
    server = actor_on(host, name, options=["--health=tcp", *CHECK, "--health-cut=0", *options])
    server(WAITING)
    server("server = HangingServer(listen(80, backlog=1))")
    return server


def hang_until_paused(server, host, port):
    """Let a hanging server fill its own queue, in which no cut makes room, and wait until a real port is held."""
    server("server.hang(); own = [begin_call('127.0.0.1', 80) for _ in range(2)]")
    workers = [each["pid"] for each in host.ask("status")["processes"] if each["role"].startswith("worker")]
    wait_until(lambda: any(is_paused(pid, port) for pid in workers), host.describe)


@pytest.mark.parametrize(
    ("check", "server_options", "client_options", "backlog", "count"),
    [
        pytest.param("tcp", [], [], 4, 40, marks=SLOW, id="trapped"),
        pytest.param("http:80:/", [], [], 600, 450, marks=EXTENDED, id="long"),
        pytest.param("http:80:/", ["--transport=unix"], ["--transport=unix"], 4, 40, marks=EXTENDED, id="unix"),
        pytest.param("http:80:/", KERNEL, [], 4, 40, marks=EXTENDED, id="kernel-server"),
        pytest.param("http:80:/", KERNEL, KERNEL, 64, 20, marks=EXTENDED, id="kernel"),
    ],
)
def test_no_client_keeps_waiting(pair, actor_on, request, check, server_options, client_options, backlog, count):
    if server_options == KERNEL:
        need_hooks()
    name = request.node.callspec.id + "-hung"
    sick = taught(actor_on(pair[0], name, options=[f"--health={check}", *CHECK, "--health-cut=0", *server_options]))
    sick(WAITING)
    sick(f"server = HangingServer(listen(80, backlog={backlog})); admin = listen(81)")
    clients = [taught(actor_on(host, options=client_options)) for host in pair]
    for host in pair:
        await_states(host, name, "up")
        await_states(host, name, "up", port=81)
    for client in clients:
        client(WAITING)
        client(f"admin = call({name!r}, 81)")
    sick("server.hang()")
    if server_options != KERNEL:
        sick("own = begin_call('127.0.0.1', 80)[0]; own.settimeout(TIMEOUT)")
    for client in clients:
        client(f"waiting = [begin_call({name!r}, 80)[0] for _ in range({count})]")
    await_states(pair[0], name, "unhealthy")
    assert [client("count_open(waiting, 0)") for client in clients] == [count, count]
    recoveries = count_recoveries(pair[0])

    actor_on(pair[1], name)("greet(listen(80), 'b')")  # connects that are still in progress may go there
    assert [client("count_open(waiting, TIMEOUT)") for client in clients] == [0, 0]
    if not client_options and count > backlog:
        assert "b" in clients[0]("[outcome_of(lambda: sock.recv(1).decode()) for sock in waiting]")
    assert not any(client("events(admin, select.POLLIN, 0)") for client in clients)
    assert pair[0].services(name, 80)[0]["state"] == "unhealthy"
    assert count_recoveries(pair[0]) == recoveries

    sick("server.resume()")
    wait_until(lambda: count_recoveries(pair[0]) > recoveries, pair[0].describe)
    if server_options != KERNEL:
        assert sick("get(own)") == "a"


@SLOW
@pytest.mark.not_in("restart", reason="its set-up uses a real port, which a restart changes")
def test_no_client_stays_backlogged_by_a_full_queue(pair, actor_on):
    sick, client = start_short_queue(actor_on, pair[0], "crowded"), actor_on(pair[1])
    client(WAITING)
    await_states(pair[1], "crowded", "up")
    hang_until_paused(sick, pair[0], row_of(pair[0], "crowded").real[1])
    client("waiting = [begin_call('crowded', 80)[0] for _ in range(40)]")
    assert not any(client("[events(sock, select.POLLOUT, 0) for sock in waiting]"))

    actor_on(pair[1], "crowded")("greet(listen(80), 'b')")
    assert client("count_open(waiting, TIMEOUT)") == 0


@SLOW
@pytest.mark.not_in("restart", reason="its set-up makes a server unhealthy, which the setting awaits as healthy")
def test_no_client_stays_backlogged_at_a_published_port(pair, actor_on):
    sick = start_short_queue(actor_on, pair[0], "published", "--expose=8080:80")
    await_states(pair[0], "published", "up")
    hang_until_paused(sick, pair[0], 8080)
    with ExitStack() as stack:
        waiting = [stack.enter_context(pair[1].namespace.call(socket.socket)) for _ in range(20)]
        for sock in waiting:
            sock.setblocking(False)
            assert sock.connect_ex((pair[0].ipv4, 8080)) == errno.EINPROGRESS
        assert select.select([], waiting, [], 0) == ([], [], [])

        actor_on(pair[1], "published")("greet(listen(80), 'b')")
        assert count_open(waiting, DEADLINE) == 0
