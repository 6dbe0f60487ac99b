"""Source ports and sweeps past lowered limits, with simulated hosts."""

import gc
import weakref
from random import Random
from types import SimpleNamespace

import pytest

from appswitch.linux.events.timers import Timers
from appswitch.model.address import ANY
from appswitch.relay.other_hosts import socket_queries
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.remote_conversations import REMOTE_OWNER
from appswitch.relay.udp import conntrack, source_ports
from appswitch.relay.udp.conntrack import FlowTable
from appswitch.relay.udp.reclaiming import Reclaimer
from appswitch.relay.udp.source_ports import NO_PORT, REST_SECONDS, Pool, ReleasedPorts
from support.manual_clock import ManualClock

PORTS = range(40000, 40080)
LIMIT = 64
POOL = Pool("server", b"reply")
LOCAL = b"this host"


@pytest.fixture(autouse=True)
def few_ports(monkeypatch):
    monkeypatch.setattr(source_ports, "EPHEMERAL_PORTS", PORTS)
    monkeypatch.setattr(source_ports, "_QUEUE_LENGTH", 8)
    monkeypatch.setattr(conntrack, "MAX_FLOWS_PER_POOL", LIMIT)


def reply_key(port):
    return POOL.prefix + port.to_bytes(2)


class Server:
    """The relay of a server's host. A client's socket is named by its host, followed by its port."""

    def __init__(self, max_total=1000, max_per_host=1000):
        self.clock = ManualClock(Timers, 0.0)
        self.open, self.lost, self.queries = set(), [], []
        self._max_per_host = max_per_host
        self.flows = FlowTable(
            lambda _: None,
            max_total=max_total,
            is_open=lambda owner, key: owner != LOCAL or key in self.open,
            on_crowded=lambda *group: self.reclaimer.on_crowded(*group),
            on_lost=lambda flow: self.lost.append(flow.keys[0][1]),
            random=Random(0),
        )
        relays = SimpleNamespace(send=lambda relay, payload: self.queries.append((relay.epoch, payload)))
        self.reclaimer = Reclaimer(self.clock.timers, self.flows, relays)

    def request(self, host, port):
        """Open a socket and send from it. Return its name."""
        flows, now, key = self.flows, self.clock.now, host + port.to_bytes(2)
        owner = LOCAL if host == LOCAL else REMOTE_OWNER
        self.open.add(key)
        if not flows.find(owner, key, now):
            visible = flows.source_port(
                (owner, key), "server", reply_key(port), lambda each: flows.is_taken("server", reply_key(each)), now
            )
            assert visible in PORTS
            flow = flows.create(host, now, limit=self._max_per_host)
            flow.peer = RemotePeer(("", 0), host, 0, 0, ANY, 1, ANY, port, ())
            flows.add_hop(flow, owner, key, "server")
            flows.add_reply_hop(flow, "server", reply_key(visible), key)
        self.clock.advance(0.001)
        return key

    def answer(self, change=lambda host, payload: (host, payload)):
        while self.queries:
            host, query = self.queries.pop()
            sender, payload = change(host, socket_queries.answer(query, lambda key, h=host: h + key[-2:] in self.open))
            self.reclaimer.queries.on_answer(SimpleNamespace(sender=sender, payload=payload))

    def clients(self):
        return {hop.to for hop in self.flows.hops("server").values()}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(("limits", "most_open"), [({}, LIMIT), ({"max_total": 32}, 32), ({"max_per_host": 16}, 16)])
def test_open_sockets_up_to_the_limit_keep_their_conversations(seed, limits, most_open):
    random, server = Random(seed), Server(**limits)
    for _ in range(600):
        if len(server.open) == most_open:
            server.open.remove(random.choice(sorted(server.open)))
        server.request(random.choice([LOCAL, b"a", b"b"]), random.choice(PORTS))
        server.answer()
        assert server.open <= server.clients()
    assert not server.lost


@pytest.mark.parametrize("is_answered", [True, False])
def test_beyond_the_limit_the_least_recently_used_are_lost(is_answered):
    server, keys = Server(), []
    for port in PORTS[1:]:
        server.request(b"a", PORTS[0])
        keys.append(server.request(b"a", port))
        if is_answered:
            server.answer()
    assert server.lost
    assert server.lost == keys[: len(server.lost)]
    assert len(server.flows) >= LIMIT


def test_a_sweep_frees_its_conversations_without_the_garbage_collector(request):
    """A full collection is rare, so the next conversations would need memory of their own."""
    gc.disable()
    request.addfinalizer(gc.enable)
    server = Server()
    server.open.remove(server.request(b"a", PORTS[0]))
    server.flows.all()[0].parties = set()  # unlike a flow, it can have a weak reference
    part_of_flow = weakref.ref(server.flows.all()[0].parties)
    for port in PORTS[1:LIMIT]:
        server.request(b"a", port)
        server.answer()
    assert part_of_flow() is None


def test_the_conversations_of_a_silent_host_go_before_older_ones_that_are_open():
    server = Server()
    kept = {server.request(host, PORTS[0]) for host in (LOCAL, b"a")}
    for port in PORTS:
        server.request(b"silent", port)
        server.queries[:] = [query for query in server.queries if query[0] != b"silent"]
        server.answer()
        server.clock.advance(1)
    assert server.lost
    assert kept <= server.clients()


@pytest.mark.parametrize(
    ("change", "is_believed"),
    [
        (lambda host, payload: (host, payload), True),
        (lambda host, payload: (b"another host", payload), False),
        (lambda host, payload: (host, payload[:-1]), False),
        (lambda host, payload: (host, payload[:5] + bytes(8) + payload[13:]), False),
    ],
)
def test_only_the_asked_host_can_end_conversations_and_none_that_was_used_since(change, is_believed):
    server = Server()
    keys = {server.request(b"a", port) for port in PORTS[: LIMIT // 2 + 1]}
    server.clock.advance(0.001)
    used = server.request(b"a", PORTS[0])
    server.open.clear()
    server.answer(change)
    assert server.clients() == ({used} if is_believed else keys)


@pytest.mark.parametrize("size", [0, 8, 8 + 35, 8 + 37, 8 + 36 * (socket_queries.MAX_ENTRIES + 1)])
def test_a_malformed_query_gets_no_answer(size):
    assert socket_queries.answer(socket_queries.MARKER + bytes(size), bool) is None


def test_the_longest_rested_port_is_used_first():
    ports, order = ReleasedPorts(Random(0)), Random(1).sample(PORTS, len(PORTS))
    for port in order[1:]:
        ports.release("server", reply_key(port), "client", 0.0)
    for port in 2 * order:
        assert ports.choose(POOL, (), lambda _: False) == port
        ports.release("server", reply_key(port), "client", 0.0)


def test_only_an_evicted_ephemeral_port_rests_and_only_for_other_clients(monkeypatch):
    monkeypatch.setattr(source_ports, "MAX_RELEASES", 2)
    ports = ReleasedPorts(Random(0))
    releases = {40000: 0.0, 40001: 0.0, 40002: None, 123: 0.0}
    for port, evicted_at in releases.items():
        ports.release("server", reply_key(port), "client", evicted_at)
    assert [port for port in releases if ports.is_resting("server", reply_key(port), 1.0)] == [40001]
    assert not ports.is_resting("server", reply_key(40001), 1.0, "client")
    assert not ports.is_resting("server", reply_key(40001), REST_SECONDS)


def test_a_taken_port_is_never_chosen():
    ports = ReleasedPorts(Random(0))
    assert ports.choose(POOL, (), PORTS.__contains__) > PORTS[-1]
    assert ports.choose(POOL, (), lambda _: True) == NO_PORT


def test_a_containers_socket_is_open_if_it_has_any_of_the_containers_addresses():
    flows = FlowTable(lambda _: None, is_open=lambda owner, key: key == b"engine address")
    flow = flows.create("container", 0.0)
    flows.add_hop(flow, "container", b"virtual address", "peer")
    assert flows.is_closed(flow)
    flows.add_hop(flow, "container", b"engine address", "peer")
    assert not flows.is_closed(flow)
