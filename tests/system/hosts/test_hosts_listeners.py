"""A listener acts as the kernel's does, for clients on its host, on another host and at a published port."""

import itertools
import select
import socket
import time
from contextlib import closing

import pytest

from support import modes
from support.constants import environment_with
from support.hosts import Hosts
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from support.released import Versions, use

pytestmark = pytest.mark.slow

WAYS = ["same_program", "same_host", "other_host", "published"]
STOPS = {
    "shutdown": "l.shutdown(SHUT_RD)",
    "disconnect": "assert ctypes.CDLL(None).connect(l.fileno(), bytes(16), 16) == 0",
}
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def lab(appswitch_command):
    """The servers' host, which has two workers, and another host."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Hosts(2, appswitch_command)) as lab:
        lab[0].up("--node-interface", "eth0", "--workers", "2")
        lab[1].up("--join", lab[0].token(), "--workers", "1")
        lab.await_members()
        yield lab


class Web:
    """A server on the first host with the listener `l`, and a client that reaches it in one of `WAYS`."""

    def __init__(self, lab, actor_on, way, before_listen="pass"):
        number = next(_numbers)
        self.lab, self.host, self.way = lab, lab[0], way
        self.name, self.ip, self.port = f"web{number}", f"10.9.1.{number}", 8000 + number
        self.server = actor_on(self.host, self.name, ip=self.ip, options=["--expose", f"{self.port}:80"])
        self.server(f"l = socket(); {before_listen}; l.bind(('0.0.0.0', 80)); l.listen(16)")
        hosts = {"same_host": lab[0], "other_host": lab[1]}
        self.client = actor_on(hosts[way]) if way in hosts else self.server
        self.outsiders = {}
        self.await_rows(1)

    def await_rows(self, count):
        for host in self.lab:
            wait_until(lambda host=host: len(host.services(self.name)) == count, host.describe)

    def connect(self, name):
        """Connect a socket under this name. Return the name of the error, or None."""
        if self.way != "published":
            return self.client.errno(f"{name} = call({self.ip!r}, 80)")
        try:
            address = self.host.ipv4, self.port
            self.outsiders[name] = self.lab[1].namespace.call(lambda: socket.create_connection(address, DEADLINE))
        except ConnectionRefusedError:
            return "ECONNREFUSED"
        return None

    def send(self, name, text):
        if self.way == "published":
            self.outsiders[name].sendall(text.encode())
        else:
            self.client(f"{name}.sendall({text.encode()!r})")

    def is_reset(self, name):
        """Wait until the socket is readable, and return whether that is because of a reset."""
        if self.way != "published":
            return self.client.errno(f"{name}.recv(1)") == "ECONNRESET"
        try:
            self.outsiders[name].recv(1)
        except ConnectionResetError:
            return True
        return False

    def await_queued(self):
        assert self.server("events(l, select.POLLIN)") == select.POLLIN


@pytest.fixture
def web(lab, actor_on):
    made = []

    def make(way, before_listen="pass", hosts=lab):
        made.append(Web(hosts, actor_on, way, before_listen))
        return made[-1]

    yield make
    for sock in (sock for each in made for sock in each.outsiders.values()):
        sock.close()


@pytest.mark.parametrize("stop", STOPS)
@pytest.mark.parametrize("way", WAYS[1:])
def test_a_listener_stops_and_listens_again(web, way, stop):
    site = web(way)
    assert site.connect("queued") is None
    site.await_queued()
    site.server(STOPS[stop])
    assert site.is_reset("queued")
    assert site.server("l.getsockopt(SOL_SOCKET, SO_ACCEPTCONN)") == 0
    assert site.connect("refused") == "ECONNREFUSED"
    site.await_rows(0)
    site.server("l.listen(16)")
    assert site.server("l.getsockopt(SOL_SOCKET, SO_ACCEPTCONN)") == 1
    site.await_rows(1)
    assert site.connect("served") is None
    site.send("served", "hello")
    assert site.server("take(l)[0].recv(5).decode()") == "hello"


@pytest.mark.parametrize("way", ["same_host", "other_host"])
def test_clients_of_a_stopped_listener_fail_over(web, actor_on, way):
    site = web(way)
    actor_on(site.host, site.name, ip=site.ip)("greet(listen(80), 'backup')")
    site.await_rows(2)
    site.server(STOPS["disconnect"])
    assert site.client(f"[outcome({site.ip!r}, 80) for _ in range(4)]") == ["backup"] * 4


def defer(seconds):
    return f"l.setsockopt(IPPROTO_TCP, TCP_DEFER_ACCEPT, {seconds})"


def assert_nothing_arrives(site):
    assert site.server("events(l, select.POLLIN, 0.2)") == 0
    site.server("l.setblocking(False)")
    assert site.server.errno("l.accept()") == "EAGAIN"
    site.server("l.setblocking(True)")


@pytest.mark.parametrize("is_late", [False, True], ids=["before_listen", "after_listen"])
@pytest.mark.parametrize("way", WAYS)
def test_a_connection_is_deferred_until_it_has_data(web, way, is_late):
    site = web(way, "pass" if is_late else defer(100))
    if is_late:
        assert site.connect("early") is None
        site.server(f"take(l); {defer(100)}")
    assert [site.connect(name) for name in ("idle", "second", "third")] == [None] * 3
    assert_nothing_arrives(site)
    site.server("result = in_thread(lambda: l.accept()[0].recv(9).decode())")
    assert site.connect("later") is None
    site.send("second", "second")
    assert site.server("result()") == "second"
    site.send("third", "third")
    assert site.server("take(l)[0].recv(9).decode()") == "third"
    site.server(defer(0))
    assert site.connect("undeferred") is None
    site.await_queued()


@pytest.mark.parametrize("way", WAYS[1:])
def test_an_idle_connection_is_delivered_when_the_time_has_passed(web, way):
    site = web(way, defer(1))
    started_at = time.monotonic()
    assert site.connect("idle") is None
    site.server("accepted = take(l)[0]")
    assert time.monotonic() - started_at > 0.9
    site.send("idle", "late")
    assert site.server("accepted.recv(9).decode()") == "late"


def test_a_deferred_connection_that_ends_is_delivered_unless_it_is_reset(web):
    site = web("same_host", defer(100))
    assert [site.connect(name) for name in ("aborted", "closed")] == [None] * 2
    site.client("aborted.setsockopt(SOL_SOCKET, SO_LINGER, struct.pack('ii', 1, 0)); aborted.close()")
    assert_nothing_arrives(site)
    site.client("closed.close()")
    assert site.server("take(l)[0].recv(9).decode()") == ""


def test_an_idle_connection_that_was_queued_is_deferred_by_accept(web):
    site = web("same_host")
    assert site.connect("idle") is None
    site.await_queued()
    site.server(f"{defer(100)}; l.setblocking(False)")
    assert site.server.errno("l.accept()") == "EAGAIN"
    site.send("idle", "now")
    assert site.server("take(l)[0].recv(9).decode()") == "now"


@pytest.mark.parametrize("way", WAYS[1:3])
def test_a_deferred_connection_goes_to_the_next_listener(web, way):
    site = web(way, f"l.setsockopt(SOL_SOCKET, SO_REUSEPORT, 1); {defer(100)}")
    assert site.connect("idle") is None
    assert_nothing_arrives(site)
    site.server("new = listen(80, reuse=SO_REUSEPORT); l.close()")
    site.send("idle", "hello")
    assert site.server("take(new)[0].recv(9).decode()") == "hello"


@pytest.mark.parametrize("way", WAYS[1:])
def test_deferred_connections_wait_for_space_in_a_full_queue(web, way):
    site = web(way, defer(100))
    site.server("l.listen(1)")
    names = [f"client{number}" for number in range(6)]
    assert [site.connect(name) for name in names] == [None] * 6
    assert_nothing_arrives(site)
    for name in names:
        site.send(name, name)
    assert sorted(site.server("[take(l)[0].recv(9).decode() for _ in range(6)]")) == names


@pytest.mark.parametrize("way", WAYS[1:])
def test_a_listeners_queue_counts_each_client_once_it_is_not_deferred(web, way):
    site = web(way)
    assert site.connect("early") is None
    assert site.server("queue_of(l, 1)") == [1, 16]
    site.server(f"take(l); {defer(100)}")
    assert [site.connect(name) for name in ("idle", "speaking")] == [None] * 2
    site.send("speaking", "hello")
    assert site.server("queue_of(l, 1)") == [1, 16]
    site.server("take(l)")
    assert site.server("queue_of(l)") == [0, 16]


def test_a_closed_listener_that_deferred_refuses(web):
    site = web("same_host", defer(100))
    site.server("other = listen(0); other.setsockopt(IPPROTO_TCP, TCP_DEFER_ACCEPT, 9)")
    port = site.server("other.getsockname()[1]")
    site.server("other.close()")
    assert site.client.errno(f"call({site.ip!r}, {port})") == "ECONNREFUSED"


def test_an_upgrade_keeps_deferred_connections_and_the_watch_for_a_shutdown(web, lab):
    sites = [web(way, defer(100)) for way in WAYS]
    for site in sites:
        assert [site.connect(name) for name in ("idle", "queued")] == [None] * 2
        assert_nothing_arrives(site)
    sites[1].client(f"crowd = [call({sites[1].ip!r}, 80) for _ in range(300)]")
    old = set(lab[0].processes())
    lab[0].control("up", "--upgrade", status=0)
    assert set(lab[0].processes()) != old
    assert sites[1].client("select.select(crowd, [], [], 0)[0]") == []
    for site in sites:
        assert_nothing_arrives(site)
        site.send("idle", "hello")
        assert site.server("take(l)[0].recv(9).decode()") == "hello"
        site.send("queued", "hello")
        site.await_queued()
        site.server(STOPS["shutdown"])
        assert site.is_reset("queued")


@pytest.mark.extended
def test_a_listener_of_the_last_release_defers_and_stops_after_an_upgrade(hosts, actor_on, appswitch_command, public):
    [host], versions = hosts(1), Versions(appswitch_command, public)
    use(host, versions.released)
    host.up("--workers", "2")
    server, client = actor_on(host, "web"), actor_on(host)
    server(f"l = listen(80); {defer(100)}")
    use(host, versions.today)
    host.control("up", "--upgrade", status=0)
    assert server("l.getsockname()[1]") == 80
    client("sock = call('web', 80)")
    assert server("events(l, select.POLLIN, 0.2)") == 0
    client("sock.sendall(b'hello')")
    assert server("events(l, select.POLLIN)") == select.POLLIN
    server(STOPS["shutdown"])
    assert client.errno("sock.recv(1)") == "ECONNRESET"


@pytest.mark.security
def test_cut_ends_deferred_connections(web, lab):
    sites = [web(way, defer(100)) for way in WAYS[1:]]
    for site in sites:
        assert site.connect("idle") is None
        assert_nothing_arrives(site)
    try:
        apply(lab[0], rule("deny", "", "port = 80") + rule("deny", "outside = true", "port = 80"), "--cut")
        for site in sites:
            assert site.is_reset("idle")
            assert_nothing_arrives(site)
    finally:
        apply(lab[0], 'default = "group"')


@pytest.mark.security
def test_connections_beyond_the_limit_are_not_deferred(hosts, actor_on, tmp_path):
    [host] = hosts(1)
    host.up("--workers", "1", env=environment_with(tmp_path, {"trap.listeners.deferred.MAX_DEFERRED": 3}))
    server, client = actor_on(host, "web"), actor_on(host)
    server(f"l = listen(80); {defer(100)}")
    client("held = [call('web', 80) for _ in range(3)]")
    assert server("events(l, select.POLLIN, 0.2)") == 0
    port = client("(fourth := call('web', 80)).getsockname()[1]")
    assert server("take(l)[1][1]") == port
    client("held[0].sendall(b'first')")
    assert server("take(l)[0].recv(9).decode()") == "first"
    client("fifth = call('web', 80)")
    assert server("events(l, select.POLLIN, 0.2)") == 0


BIND_TO_LO = "l.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'lo')"


def assert_is_on_loopback(site):
    wait_until(lambda: site.connect("outside") == "ECONNREFUSED", "a refusal")
    assert site.server("l.getsockname()") == ["0.0.0.0", 80]
    assert site.server("l.getsockopt(SOL_SOCKET, SO_BINDTODEVICE, 16).decode()") == "lo\0"
    assert site.server.errno("call('127.0.0.1', 80)") is None


@pytest.mark.security
@pytest.mark.parametrize("way", WAYS[1:])
def test_a_listener_that_is_bound_to_lo_is_on_loopback(web, way):
    site = web(way, BIND_TO_LO)
    assert site.connect("outside") == "ECONNREFUSED"
    assert_is_on_loopback(site)
    site.server(f"{STOPS['disconnect']}; l.listen()")
    site.await_rows(1)
    assert_is_on_loopback(site)
    site.server("l.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'')")
    wait_until(lambda: site.connect("outside") is None, "a connection")
    site.server("l.setsockopt(SOL_SOCKET, 62, 1)")  # SO_BINDTOIFINDEX
    assert_is_on_loopback(site)


@pytest.mark.security
def test_a_dual_listener_on_lo_has_both_loopbacks_after_an_upgrade_and_a_restart(lab, actor_on):
    server, sibling, other = actor_on(lab[0], "dual"), actor_on(lab[0], "dual"), actor_on(lab[0])
    server(f"l = socket(AF_INET6); {BIND_TO_LO}; l.bind(('::', 80)); l.listen(); greet(l, 'hello')")
    for change in (lambda: None, lambda: lab[0].control("up", "--upgrade", status=0), lab[0].restart):
        change()
        assert sibling("[outcome(host, 80) for host in ('127.0.0.1', '::1')]") == ["hello"] * 2
        assert other("outcome('dual', 80)") == "ECONNREFUSED"
        assert server("l.getsockname()[0]") == "::"


@pytest.mark.security
@pytest.mark.parametrize("is_late", [False, True], ids=["before_listen", "after_listen"])
def test_the_switchs_device_is_warned_of_and_stops_no_server(web, is_late):
    bind = "l.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'as0')"
    site = web("same_host", "pass" if is_late else bind)
    if is_late:
        assert "keeps no client" not in site.server.program.errors()
        site.server(bind)
    warning = "appswitch: a listener's device other than lo keeps no client from connecting"
    wait_until(lambda: warning in site.server.program.errors(), lambda: str(site.server.program))
    assert site.connect("client") is None
    site.await_queued()
