"""UDP conversations leave an unhealthy instance, and keep their instance over upgrades: on every path."""

import os
import signal
from contextlib import ExitStack
from socket import SOCK_DGRAM

import pytest

from support.needs import kernel_has_tcx
from support.policies import apply, rule
from support.program import wait_until
from system.gateway.edge import OUTSIDE4
from system.health.pools import QUICK, await_states, restart
from system.service.acting import source

pytestmark = pytest.mark.extended

COUNT = 6

#: Answers with its label, the client's port and the question. `push` sends to all clients that it has heard.
SERVER = """
sock, peers = udp(), set()
sock.setsockopt(SOL_SOCKET, __import__("socket").SO_BINDTODEVICE, b"as0")  # as dnsmasq and ntpd do
sock.bind(("0.0.0.0", 700))
sock.settimeout(None)
def answer():
    while True:
        data, peer = sock.recvfrom(100)
        peers.add(peer)
        sock.sendto(b"%s %d %s" % (label, peer[1], data), peer)
threading.Thread(target=answer, daemon=True).start()
def push():
    for peer in list(peers):
        sock.sendto(b"pushed", peer)
"""

#: For actors, and for the clients outside.
CLIENT = """
import time
def served_by(sock):
    "The label of the instance that answers this very question, and the client's port as it sees that."
    question = b"%d" % time.monotonic_ns()
    sock.settimeout(0.2)
    for _ in range(300):
        try:
            sock.send(question)
            while (words := sock.recv(100).split())[-1] != question:
                pass
            return [words[0].decode(), int(words[1])]
        except TimeoutError:
            pass
        except OSError:
            time.sleep(0.05)
    raise TimeoutError("no answer")
"""


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=("--gateway", "eth1"), a=(), b=())
    return lab


class Service:
    """Its instances, and conversations with it from outside, from host `a` and from host `b`."""

    def __init__(self, edge, actor_on, name, port, folder):
        self.folder = folder
        self.edge, self.actor_on, self.name, self.port = edge, actor_on, name, port
        self.servers, self.outside, self.sockets, self.functions = {}, [], ExitStack(), {}
        exec(CLIENT, self.functions)
        self.clients = [actor_on(host, f"{name}-client{host.number}") for host in (edge.a, edge.b)]
        for client in self.clients:
            client(source("udp") + CLIENT + "socks = []")

    def add(self, label, host):
        check = f"--health=cmd:test ! -e {self.folder}/{label}"
        options = ["--balance=spread", f"--expose={self.port}:700/udp", "--at=gateways", check, *QUICK]
        server = self.servers[label] = self.actor_on(host, self.name, options=options)
        server(source("udp") + f"label = b{label!r}" + SERVER)
        host.wait_service(self.name, 700, len(self.servers))

    def fail(self, labels):
        """Have the checks of just these instances fail, and wait until all hosts know. The instances still answer."""
        for label in self.servers:
            if label in labels:
                (self.folder / label).touch()
            else:
                (self.folder / label).unlink(missing_ok=True)
        self.await_states(*("unhealthy" if label in labels else "up" for label in self.servers))

    def await_states(self, *states):
        for host in (self.edge.g1, self.edge.a, self.edge.b):
            await_states(host, self.name, *states, port=700)

    def begin(self):
        """More conversations on each path."""
        self.outside += [
            self.sockets.enter_context(self.edge.connect(self.port, kind=SOCK_DGRAM)) for _ in range(COUNT)
        ]
        for client in self.clients:
            client(f"for _ in range({COUNT}): socks.append(udp()); socks[-1].connect(({self.name!r}, 700))")

    def heard(self, step=1):
        """For each path, what `served_by` says of each conversation. With `step` -1 they are asked last to first."""
        outside = list(map(self.functions["served_by"], self.outside[::step]))
        return [
            each[::step] for each in (outside, *(c(f"list(map(served_by, socks[::{step}]))") for c in self.clients))
        ]

    def labels(self):
        return ["".join(label for label, _ in path) for path in self.heard()]


@pytest.fixture
def service(edge, actor_on, request):
    port = 700 + request.session.items.index(request.node) % 1000
    folder = edge.a.work / str(port)
    folder.mkdir()
    made = Service(edge, actor_on, f"game{port}", port, folder)
    with made.sockets:
        yield made


def await_offloaded(service, count):
    """Talk until the kernel has taken over so many conversations on host `a`."""

    def look():
        return service.heard() and service.edge.a.counters()["offloaded"] >= count

    service.labels()  # this starts the conversations, also where the kernel takes none over
    if kernel_has_tcx() and service.edge.a.mode.switch_owner.uid == 0:
        wait_until(look, service.edge.a.describe)


def test_conversations_leave_an_unhealthy_instance_once_a_healthy_one_exists(edge, service):
    offloaded = edge.a.counters()["offloaded"]
    service.add("x", edge.a)
    service.fail("")
    service.begin()
    await_offloaded(service, offloaded + COUNT)
    service.add("y", edge.a)
    service.fail("xy")
    assert service.labels() == ["x" * COUNT] * 3
    service.fail("x")  # to another instance on the same host
    assert service.labels() == ["y" * COUNT] * 3
    service.fail("")
    assert service.labels() == ["y" * COUNT] * 3
    await_offloaded(service, offloaded + 2 * COUNT)
    service.fail("xy")
    service.fail("")  # a recovery brings the offload back
    await_offloaded(service, offloaded + 3 * COUNT)
    service.add("z", edge.b)
    service.fail("xy")  # to another host
    service.servers["y"]("push()")
    assert service.labels() == ["z" * COUNT] * 3


def test_conversations_keep_their_instance_over_upgrades(edge, service):
    for label, host in zip("wxy", (edge.a, edge.a, edge.b), strict=True):
        service.add(label, host)
    service.fail("")
    service.outside.append(service.sockets.enter_context(edge.new_socket(OUTSIDE4, SOCK_DGRAM)))
    service.outside[0].bind((OUTSIDE4, 53))  # the server sees another port
    service.outside[0].connect(("10.78.0.1", service.port))
    service.begin()
    assert [set(path) for path in service.labels()] == [set("wxy")] * 3
    service.fail("w")
    before = service.heard()
    service.add("z", edge.b)
    service.fail("")
    edge.a.cli("drain", "--pid", str(service.servers["x"].pid))
    service.await_states("up", "draining", "up", "up")
    for host in (edge.g1, edge.a, edge.b):
        host.cli("up", "--upgrade")
        assert service.heard(-1) == before
    os.kill(edge.a.role("relay"), signal.SIGSTOP)
    service.clients[0]("for sock in socks: sock.send(b'waits for a relay that does not know all programs yet')")
    for _ in range(2):  # silent conversations are handed on, too
        restart(edge.g1, "gateway")
        restart(edge.a, "relay")
    assert service.heard(-1) == before


def test_a_server_that_speaks_first_after_an_upgrade(edge, service, actor_on):
    service.add("x", edge.a)
    service.fail("")
    service.begin()
    before = service.heard()
    nameless = actor_on(edge.a)  # nobody can begin a conversation with it
    nameless(source("udp") + f"sock = udp(); sock.connect(({service.name!r}, 700)); talk(sock, b'?')")
    service.add("y", edge.b)
    service.fail("")
    edge.a.cli("up", "--upgrade")

    def is_pushed():
        service.servers["x"]("push()")
        return nameless("bool(select.select([sock], [], [], 0.1)[0]) and sock.recv(100) == b'pushed'")

    wait_until(is_pushed, edge.a.describe)
    assert service.heard() == before
    service.fail("x")
    assert service.labels() == ["y" * COUNT] * 3


def test_conversations_that_were_cut_move_to_an_allowed_instance(edge, service):
    service.add("x", edge.a)
    service.fail("")
    service.begin()
    assert service.labels() == ["x" * COUNT] * 3
    service.add("y", edge.b)
    service.fail("")
    try:
        apply(edge.g1, rule("deny", "", f"name = '{service.name}', host = 'a'"), "--cut")
        assert service.labels() == ["y" * COUNT] * 3
    finally:
        apply(edge.g1, "default = 'group'")
