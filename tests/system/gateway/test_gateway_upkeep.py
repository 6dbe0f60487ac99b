"""What a gateway does rarely: resend a first datagram, close silent conversations, and renew its replay memory."""

import os
import socket
import time
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from appswitch.cluster import keys
from appswitch.gateway import egress_datagrams
from appswitch.linux.events.timers import Timers
from appswitch.model.address import pack
from appswitch.model.policy.party import Party
from appswitch.peer.header import egress
from appswitch.peer.header.connection import Sender
from appswitch.peer.header.keys import KeyRing
from appswitch.peer.header.window import MAX_SENDERS
from appswitch.relay.recovery.kept_sockets import KeptSockets
from support.hosts import GOSSIP
from support.program import DEADLINE, wait_until
from system.gateway.edge import GATEWAY, exposed
from system.gateway.ports import real_port

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def edge(lab):
    patient = ("--timings", "wan")  # no host counts as failed while a test drops the gossip
    lab.begin(g1=(*GATEWAY, *patient), a=patient, b=patient)
    return lab


@pytest.mark.extended
def test_a_first_datagram_reaches_the_next_instance_if_one_has_closed(edge, publish, actor_on):
    closed = actor_on(edge.a, "game", options=exposed(7100))
    closed("sock = socket(AF_INET, SOCK_DGRAM); sock.bind(('0.0.0.0', 80))")
    publish(edge.b, "game", 7100)
    wait_until(lambda: sum(row["protocol"] == "udp" for row in edge.g1.services()) >= 2, edge.g1.describe)
    edge.await_word("game", 7100, kind=socket.SOCK_DGRAM)
    before = edge.g1.counters()["passed_over"]
    with ExitStack() as stack:
        edge.g1.namespace.drop(*GOSSIP)
        stack.callback(edge.g1.namespace.pass_all)
        closed("sock.close()")
        while edge.g1.counters()["passed_over"] == before:
            client = stack.enter_context(edge.connect(7100, kind=socket.SOCK_DGRAM))
            client.send(b"?")
            assert client.recv(100).startswith(b"game ")


@pytest.mark.security
def test_the_real_port_gets_a_new_epoch_when_its_replay_memory_is_full(edge):
    place = real_port(edge.g1)
    ring = KeyRing([keys.derive(edge.secret(), keys.HEADER)])
    denied = pack("127.0.0.1")  # so the gateway connects nowhere
    party = Party("x", denied, uid=0, user="root", host="a")

    def ask_as_new_senders():
        row = egress.row(place, denied, 9)
        for _ in range(MAX_SENDERS):
            with socket.create_connection(place.address, DEADLINE) as sock:
                header = Sender(os.urandom).write(ring, row, denied, 1, denied, 9, (), party)
                sock.sendall(header + egress.BLOCKING)
                assert sock.recv(1)

    edge.a.namespace.call(ask_as_new_senders)
    wait_until(lambda: real_port(edge.g1) != place, edge.g1.describe)


def test_only_silent_conversations_are_closed(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    now, timers, watched = [time.monotonic()], Timers(), set()
    monkeypatch.setattr(egress_datagrams, "time", SimpleNamespace(monotonic=lambda: now[0]))
    loop = SimpleNamespace(
        watch=lambda fd, *_: watched.add(fd),
        forget=watched.remove,
        now=lambda: now[0],
        call_later=lambda seconds, callback: timers.call_at(now[0] + seconds, callback),
    )
    monkeypatch.setattr(egress_datagrams, "Forwarder", lambda *_, **__: None)
    limits = SimpleNamespace(limits=SimpleNamespace(queries=1, connections=9))
    context = SimpleNamespace(loop=loop, counters=SimpleNamespace(add=lambda *_: None), egress=limits)
    context.table = SimpleNamespace(relay_addresses=dict)
    policy = SimpleNamespace(denial=lambda *_: None, own_addresses=())
    kept = KeptSockets(timers, None)
    datagrams = egress_datagrams.EgressDatagrams(context, None, kept, policy, None)

    def open_after(silences):
        now[0] += silences * egress_datagrams.IDLE_TIMEOUT
        timers.run_timers(now[0])
        return len(watched)

    with closing(socket.socket(type=socket.SOCK_DGRAM)) as server:
        server.bind(("127.0.0.1", 0))
        here = pack("127.0.0.1")
        same = {"sender": b"relay", "source": here, "destination": here, "port": server.getsockname()[1]}
        same["traffic_class"] = 0

        def send(port):
            found = SimpleNamespace(**same, source_port=port, payload=b"?", instance=0, tags=(), party=Party("x", here))
            datagrams.on_datagram(found, ("127.0.0.1", 1))

        send(1)
        send(2)
        assert open_after(0.6) == 2
        send(1)
        assert open_after(0.6) == 1
        assert open_after(0.6) == 0
