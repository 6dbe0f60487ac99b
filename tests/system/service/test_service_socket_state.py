"""Sockets keep their options and their pending connects when their worker is replaced."""

import os
import signal

import pytest

from appswitch.linux.arch import NR
from support.program import wait_until
from system.service.killing import kill, status

pytestmark = pytest.mark.extended

_OPTIONS = """
import socket as S
COMMON = {(IPPROTO_TCP, TCP_NODELAY): 1, (IPPROTO_TCP, TCP_KEEPIDLE): 77}
RARE = {
    (IPPROTO_TCP, S.TCP_SYNCNT): 3, (IPPROTO_TCP, S.TCP_LINGER2): 9, (S.IPPROTO_IP, S.IP_TTL): 33,
    (SOL_SOCKET, SO_RCVBUF): 30000, (SOL_SOCKET, S.SO_OOBINLINE): 1,
}
def configured(sock, options):
    for key, value in options.items():
        sock.setsockopt(*key, value)
    return sock
def differences(sock, options):
    "The options that read otherwise than on a socket of the kernel that has them."
    expected = configured(socket(), options)
    return [key for key in COMMON | RARE if sock.getsockopt(*key) != expected.getsockopt(*key)
            and (key in options or key != (SOL_SOCKET, SO_RCVBUF))]
"""


def replace_worker(switch, how):
    if how == "upgrade":
        switch.control("up", "--upgrade", status=0)
    else:
        kill(switch, *(role for role in status(switch)[0] if role.startswith("worker")))


@pytest.fixture
def pair(own_actor):
    server, client = own_actor("web", options=["--transport", "unix"]), own_actor(options=["--transport", "unix"])
    for actor in (server, client):
        actor(_OPTIONS)
    return server, client


def test_sockets_keep_their_options(switch, pair):
    server, client = pair
    server("l = configured(socket(), RARE); l.bind(('', 80)); l.listen(); configured(l, COMMON); plain = listen(81)")
    server("unlistening = configured(socket(), RARE); unlistening.bind(('', 82))")
    server("shut = configured(listen(83), RARE); shut.shutdown(S.SHUT_RDWR)")
    assert client("outcome('web', 83)") == "ECONNREFUSED"
    client("early = configured(socket(), COMMON | RARE); early.connect(('web', 80))")
    server("inheriting = [take(l)[0]]")
    client("unconnected = configured(socket(), RARE); unconnected.bind(('', 4000))")
    # The compiled core sets only values that it has seen before.
    client("late = [configured(call('web', 81), COMMON) for _ in range(3)]; rare = configured(call('web', 81), RARE)")
    client("more = [call('web', 80) for _ in range(2)]")
    server("inheriting += [take(l)[0] for _ in range(2)]")
    client("for value in range(1, 1200): late[0].setsockopt(IPPROTO_TCP, TCP_KEEPIDLE, value)")  # evicts unused sets
    client("configured(late[0], COMMON); None")
    client("busy = socket()\nfor _ in range(4000): busy.setsockopt(IPPROTO_TCP, TCP_NODELAY, 1)")  # fills the log

    for how in ("kill", "upgrade"):
        replace_worker(switch, how)
        assert client("differences(early, COMMON | RARE), differences(rare, RARE)") == [[], []]
        assert client("[differences(sock, COMMON) for sock in late]") == [[]] * 3
        client("more.append(call('web', 80))")
        server("inheriting.append(take(l)[0])")
        assert not any(server("[differences(sock, COMMON | RARE) for sock in [l, *inheriting]]"))

    client("unconnected.connect(('web', 80))")
    assert client("differences(unconnected, RARE), unconnected.getsockname()[1]") == [[], 4000]
    for name, port in (("unlistening", 82), ("shut", 83)):
        server(f"{name}.listen()")
        client(f"more.append(call('web', {port}))")
        assert server(f"differences({name}, RARE), differences(take({name})[0], RARE)") == [[], []]


def test_connections_keep_their_options_while_the_switch_is_down(switch, pair):
    server, client = pair
    server("l = listen(80)")
    client("s = configured(call('web', 80), COMMON)")
    switch.control("down", "--force", status=0)
    assert client("differences(s, COMMON)") == []
    switch.up()
    assert client("differences(s, COMMON)") == []


def test_connects_keep_waiting_for_room_during_an_upgrade(switch, pair):
    server, client = pair
    server("l = listen(80, backlog=0)")
    client("first = call('web', 80); address = first.getpeername()")
    client("s = configured(socket(), COMMON); s.setblocking(False)")
    assert client.errno("s.connect(address)") == "EINPROGRESS"
    client("refused = socket(); refused.setblocking(False); refused.connect_ex((address[0], 81))")
    server("later = listen(81)")
    replace_worker(switch, "upgrade")
    assert client("events(s, select.POLLOUT, 0)") == 0
    assert client.errno("s.connect(address)") == "EALREADY"
    assert client.errno("first.connect(address)") == "EISCONN"
    assert client.errno("refused.connect((address[0], 81))") == "ECONNREFUSED"
    server("take(l); c, peer = take(l)")
    assert client("events(s, select.POLLOUT) == select.POLLOUT and s.send(b'hello')") == 5
    assert server("c.recv(9).decode(), peer") == ["hello", client("s.getsockname()")]
    assert client("differences(s, COMMON)") == []


def test_a_timeout_does_not_restart_with_the_worker(switch, own_actor):
    server, worker = own_actor("timed"), status(switch)[0]["worker-0"]
    server("l = listen(80); l.settimeout(None); l.setsockopt(SOL_SOCKET, SO_RCVTIMEO, struct.pack('qq', 3, 0))")
    server("seen = []; (t := threading.Thread(target=lambda: seen.append(outcome_of(l.accept)), daemon=True)).start()")
    blocked = f"seen or open(f'/proc/self/task/{{t.native_id}}/syscall').read().startswith('{NR.accept4} ')"
    wait_until(lambda: server(blocked), lambda: "accept() to begin")
    server("l.getsockname()")  # calls are served in order, so accept() is parked now
    server("l.setsockopt(SOL_SOCKET, SO_RCVTIMEO, struct.pack('qq', 9999, 0))")  # only for later calls
    os.kill(worker, signal.SIGTERM)
    assert server("t.join(TIMEOUT) or seen") == ["EAGAIN"]
