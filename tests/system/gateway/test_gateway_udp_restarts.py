"""UDP streams to a silent receiver go on, between the same ports, when any process on their way is replaced."""

import os
import select
import signal
import socket
from contextlib import ExitStack, closing, suppress
from functools import partial
from socket import SOCK_DGRAM

import dnslib
import pytest

from support.hosts import Hosts
from support.modes import MODES
from support.needs import kernel_has_tcx
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from system.gateway.edge import BALANCER, GATEWAY, OUTSIDE4, OUTSIDE6
from system.health.pools import restart
from system.service.acting import source

pytestmark = pytest.mark.slow

#: For actors, and for sockets outside. `read` returns the waiting datagrams as text, each with its sender.
READ = """
def read(sock, timeout=0.05):
    found = []
    while select.select([sock], [], [], 0 if found else timeout)[0]:
        data, sender = sock.recvfrom(100)
        found.append([data.decode(), *sender[:2]])
    return found
"""
exec(READ, functions := {"select": select})
read = functions["read"]


@pytest.fixture(scope="module")
def edge(lab):
    lab.begin(g1=GATEWAY, a=("--egress", "gateway"))
    return lab


class InProgram:
    """A socket of an actor."""

    def __init__(self, actor, port=0, host="0.0.0.0"):
        self.actor, self.name = actor, f"s{id(self)}"
        self.port = actor(f"({self.name} := udp({port}, {host!r})).getsockname()[1]")

    def connect(self, to):
        self.actor(f"{self.name}.connect({tuple(to)})")

    def sendto(self, data, to):
        self.actor(f"{self.name}.sendto({data!r}, {tuple(to)})")

    def read(self):
        return self.actor(f"read({self.name})")


class Outside:
    """A socket of the machine outside."""

    def __init__(self, sock, address):
        self.sock = sock
        self.sock.bind((address, 0))
        self.address, self.read = self.sock.getsockname()[:2], partial(read, self.sock)
        self.connect, self.sendto = self.sock.connect, self.sock.sendto


def arrives(word, sender, to, receiver):
    """Send until the word arrives, and return the source that the receiver sees."""

    def attempt():
        sender.sendto(word.encode(), tuple(to))
        return next((tuple(seen) for text, *seen in receiver.read() if text == word), None)

    return wait_until(attempt, lambda: f"{word} to arrive at {to}")


class Stream:
    """A client subscribes once, and the server sends `length` datagrams."""

    def __init__(self, label, client, server, to, length=5, connected=False):
        self.label, self.client, self.server, self.to = label, client, server, to
        if connected:
            client.connect(to)
        self.subscriber = arrives(label, client, to, server)
        if isinstance(server, Outside):
            server.connect(self.subscriber)  # so that an ICMP error fails its next call
        for number in range(length):
            self.origin = self.push(str(number))

    def push(self, word):
        return arrives(f"{self.label} {word}", self.server, self.subscriber, self.client)

    def check(self, word):
        assert self.push(word) == self.origin, self.label

    def check_source(self):
        assert arrives("again", self.client, self.to, self.server) == self.subscriber, self.label


@pytest.fixture
def outside(edge):
    with ExitStack() as stack:
        yield lambda address: Outside(stack.enter_context(edge.new_socket(address, SOCK_DGRAM)), address)


@pytest.fixture
def program(actor_on):
    def start(host, name=None, **keywords):
        actor = actor_on(host, name, **keywords)
        actor(source("udp") + READ)
        return actor

    return start


def from_outside(label, actor, outside, address=OUTSIDE4, **keywords):
    server = outside(address)
    return Stream(
        label, InProgram(actor, host="::" if ":" in address else "0.0.0.0"), server, server.address, **keywords
    )


@pytest.mark.extended
def test_streams_outlast_upgrades_and_killed_processes(edge, program, outside):
    direct, inner = program(edge.g1, "direct"), program(edge.a)
    media = program(edge.a, "media", options=["--expose=5004:5004/udp", "--at=gateways"])
    streams = [
        from_outside(f"{way} {address} {connected}", actor, outside, address, connected=connected)
        for way, actor in (("direct", direct), ("gateway", inner))
        for address in (OUTSIDE4, OUTSIDE6)
        for connected in (False, True)
    ]
    listed, unlisted, vip = InProgram(media, 5004), InProgram(media), inner("gethostbyname('media')")
    edge.g1.wait_service("media", 5004)
    streams += [
        Stream("remote", InProgram(program(edge.g1)), listed, (vip, 5004), connected=True),
        Stream("unlisted", InProgram(direct), unlisted, (vip, unlisted.port)),
        Stream("published", outside(OUTSIDE4), listed, ("10.78.0.1", 5004)),
        local := Stream("local", InProgram(inner), listed, (vip, 5004)),
    ]
    if kernel_has_tcx() and edge.a.mode.switch_owner.uid == 0:
        wait_until(lambda: local.check("more") or edge.a.counters()["offloaded"], edge.a.describe)
    for host in (edge.g1, edge.a):
        host.cli("up", "--upgrade")
        for stream in streams:
            stream.check(f"upgrade {host.number}")
    for host, role in ((edge.g1, "relay"), (edge.g1, "gateway"), (edge.a, "relay")):
        restart(host, role)
        for stream in streams:
            stream.check(f"{role} {host.number}")
    for stream in streams:
        stream.check_source()


@pytest.mark.extended
@pytest.mark.parametrize(("host", "role"), [("g1", "relay"), ("a", "gateway")])
@pytest.mark.not_in("restart", reason="its set-up begins conversations that `down` ends")
def test_a_streams_port_stays_open_and_a_new_conversation_gets_its_port_back(edge, program, outside, host, role):
    actor = program(getattr(edge, host))
    stream, young = from_outside("stream", actor, outside), from_outside("young", actor, outside, length=1)
    supervisor, victim = edge.g1.role("supervisor"), os.pidfd_open(edge.g1.role(role))
    os.kill(supervisor, signal.SIGSTOP)
    try:
        signal.pidfd_send_signal(victim, signal.SIGKILL)
        assert select.select([victim], [], [], DEADLINE)[0]
        stream.server.sock.send(b"in the gap")
    finally:
        os.kill(supervisor, signal.SIGCONT)
        os.close(victim)
    wait_until(lambda: ["in the gap", *stream.origin] in stream.client.read(), edge.g1.describe)

    def is_reopened():
        with suppress(ConnectionRefusedError):
            return young.push("after")

    wait_until(is_reopened, edge.g1.describe)
    young.check_source()


def arrivals_until_marker(stream):
    """Return the texts that the client gets before a datagram that its server sends now."""
    stream.server.sendto(b"marker", stream.subscriber)
    seen = []
    wait_until(lambda: seen.extend(text for text, *_ in stream.client.read()) or "marker" in seen, lambda: stream.label)
    return seen


@pytest.mark.parametrize(
    ("host", "role", "ways", "port"),
    [
        ("g1", "relay", ("direct", "remote"), 5010),
        ("g1", "gateway", ("gateway", "published"), 5020),
        ("a", "relay", ("gateway", "remote", "published"), 5030),
    ],
)
@pytest.mark.security
def test_a_new_process_applies_the_current_policy(edge, program, outside, host, role, ways, port):
    direct, inner = program(edge.g1), program(edge.a)

    def streams(name, port, address):
        server = InProgram(program(edge.a, name, options=[f"--expose={port}:{port}/udp", "--at=gateways"]), port)
        edge.g1.wait_service(name, port)
        vip = inner(f"gethostbyname({name!r})")
        return {
            "direct": from_outside("direct", direct, outside, address, connected=True),
            "gateway": from_outside("gateway", inner, outside, address, connected=True),
            "remote": Stream("remote", InProgram(direct), server, (vip, port), connected=True),
            "published": Stream("published", outside(OUTSIDE4), server, ("10.78.0.1", port), connected=True),
        }

    allowed, denied = streams(f"open{port}", port, OUTSIDE4), streams(f"secret{port}", port + 1, OUTSIDE6)
    rules = rule("deny", server=f"outside = true, ip = '{OUTSIDE6}'") + rule("deny", server=f"name = 'secret{port}'")
    apply(edge.g1, rules)
    try:
        for way in ways:
            denied[way].check("open conversations outlast a new policy")
        restart(getattr(edge, host), role)
        for way in ways:
            allowed[way].check("restarted")
            denied[way].server.sendto(b"denied", denied[way].subscriber)
            arrivals_until_marker(allowed[way])
            assert "denied" not in [text for text, *_ in denied[way].client.read()], way  # nor is an error raised
    finally:
        apply(edge.g1, 'default = "group"')


@pytest.mark.security
@pytest.mark.not_in("restart", reason="its set-up begins conversations that `down` ends")
def test_only_earlier_peers_of_open_sockets_get_in(edge, program, outside):
    direct = program(edge.g1)
    stream, closed = (from_outside(label, direct, outside) for label in ("open", "closed"))
    direct(f"{closed.client.name}.close()")
    restart(edge.g1, "relay")
    outside(BALANCER).sendto(b"stranger", stream.subscriber)
    assert "stranger" not in arrivals_until_marker(stream)

    def is_refused():
        try:
            return closed.server.sock.send(b"?") and closed.server.read() and False
        except ConnectionRefusedError:
            return True

    wait_until(is_refused, lambda: "the closed socket's port to be released")


@pytest.mark.extended
@pytest.mark.parametrize("server", ["127.0.0.1", "100.64.0.53"], ids=["loopback", "device"])
def test_a_dns_query_that_waits_for_its_server_is_answered(edge, program, server):
    client, query = program(edge.g1), dnslib.DNSRecord.question(f"slow{len(server)}.test")
    with edge.new_socket(OUTSIDE4, SOCK_DGRAM) as resolver:
        resolver.bind((OUTSIDE4, 53))
        client(f"s = udp(); s.sendto({bytes(query.pack())!r}, ({server!r}, 53))")
        _, first_relay = resolver.recvfrom(512)
        restart(edge.g1, "relay")
        while (received := resolver.recvfrom(512))[1] == first_relay:
            pass

        def is_answered():
            nonlocal received
            resolver.sendto(dnslib.DNSRecord.parse(received[0]).reply().pack(), received[1])
            if select.select([resolver], [], [], 0)[0]:  # the first relay may have asked twice
                received = resolver.recvfrom(512)
            return client("bool(select.select([s], [], [], 0.1)[0])")

        wait_until(is_answered, edge.g1.describe)
    assert client("int.from_bytes(s.recv(512)[:2])") == query.header.id


@pytest.mark.extended
@pytest.mark.not_in("secure", reason="has a user's own switch")
def test_an_ordinary_users_switch_keeps_a_stream(appswitch_command, program):
    with closing(Hosts(2, appswitch_command, mode=MODES[1])) as hosts:
        hosts[0].up()
        with hosts[1].namespace.call(lambda: socket.socket(type=SOCK_DGRAM)) as sock:
            server = Outside(sock, hosts[1].ipv4)
            stream = Stream("own", InProgram(actor := program(hosts[0])), server, server.address)
            hosts[0].cli("up", "--upgrade")
            stream.check("upgraded")
            stream.check_source()
            actor.close()
