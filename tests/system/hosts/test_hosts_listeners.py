"""A listener acts as the kernel's does, for clients on its host, on another host and at a published port."""

import itertools
import select
import socket
from contextlib import closing

import pytest

from support import modes
from support.hosts import Hosts
from support.program import DEADLINE, wait_until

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
