"""Conversations from new ports reuse a route, but never one that has become wrong."""

import itertools
import socket
from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from appswitch.control.channel import codec, messages
from appswitch.model.address import pack
from appswitch.model.identity import Identity
from appswitch.model.policy.document.reader import read
from appswitch.model.routing import granting
from appswitch.model.routing.route import Caller, Lookup
from appswitch.model.service import UDP
from appswitch.relay.packets import packets
from appswitch.relay.udp.route_cache import MAX_ROUTES, CachedRoute, RouteCache
from appswitch.table.telemetry import flows
from support.policies import rule
from system.relay.bench import A, B, Bench, C, datagram

GROUP = (("group", "1"),)


@pytest.fixture
def bench(tmp_path):
    (tmp_path / "state").mkdir()
    made = Bench(tmp_path)
    made.devices, made.ports = [], itertools.count(1000)
    # An address without a receiver is an outside one here, and nothing may leave.
    made.relay._udp._outside._begin_direct = lambda program, packet, *_: program.refuse(packet, packets.Reason.HOST)
    yield made
    for device in made.devices:
        device.close()
    made.close()


def attach(bench, vip, tags=()):
    device = bench.attach(vip, identity=Identity("web" if vip == B else None, pack(vip), tags, 0))
    device.setblocking(False)
    bench.devices.append(device)
    return device


def send(bench, device, source=A, port=None, to=(B, 2000)):
    """Send from a new port. Return the index of the device that gets the datagram, or "error"."""
    device.send(datagram(source, port or next(bench.ports), *to))
    bench.turn()
    for index, each in enumerate(bench.devices):
        try:
            bench.last = packets.parse(each.recv(1000))
        except BlockingIOError:
            continue
        return index if bench.last.protocol == packets.UDP else "error"
    return None


def count_calls(monkeypatch, **owners):
    calls = Counter()
    for name, owner in owners.items():
        real = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *a, name=name, real=real, **k: calls.update([name]) or real(*a, **k))
    return calls


def test_a_further_port_is_not_routed_but_is_recorded_pinned_and_saved(bench, monkeypatch):
    client, server, udp = attach(bench, A), attach(bench, B), bench.relay._udp
    assert send(bench, client) == 1
    calls = count_calls(monkeypatch, lookup=bench.table, forward=udp.datagrams)
    assert [send(bench, client) for _ in range(3)] == [1] * 3
    assert send(bench, server, B, 2000, (A, 1002)) == 0
    assert not calls
    key = packets.FourTuple(socket.inet_aton(A), 1002, socket.inet_aton(B), 2000).key()
    assert udp.affinity.pinned(bench.relay._programs.get(1), key).program == 2
    assert len(udp.saved) == bench.stats["conversations"] == 4
    assert sum(flows.totals(bench.table.directory)["web", "allowed"][1:]) == 4


def test_a_new_instance_gets_its_share_without_further_table_reads(bench, monkeypatch):
    client, _ = attach(bench, A), attach(bench, B)
    assert [send(bench, client) for _ in range(2)] == [1, 1]
    attach(bench, B)
    calls = count_calls(monkeypatch, lookup=bench.table)
    assert Counter(send(bench, client) for _ in range(6)) == {1: 3, 2: 3}
    assert calls["lookup"] == 1


@pytest.mark.parametrize("instances", [1, 2])
@pytest.mark.parametrize("change", ["policy", "client's tags", "server's tags", "closed port", "end"])
def test_a_change_applies_to_the_next_port(bench, change, instances):
    client, stranger = attach(bench, A, GROUP), attach(bench, A)
    servers = [3 + number for number in range(instances) if attach(bench, B, GROUP)]
    assert send(bench, stranger) == "error"  # a denial changes the table, so this one goes first
    assert "error" not in [send(bench, client) for _ in range(2)]
    if change == "policy":
        bench.table.policy.put("policy", read(rule("deny", "", "port = 2000")).compiled, "allow", 0)
    for number in servers:
        if change == "closed port":
            bench.relay._programs.get(number).has_socket_for = lambda *_: False
        elif change == "end":
            bench.relay._udp.detach(bench.relay._programs.get(number))
        elif change != "policy":
            codec.send(bench.control, messages.SetTags(1 if change == "client's tags" else number, (), 1))
            bench.turn()
    assert send(bench, client) == "error"


@pytest.mark.parametrize("instances", [1, 2])
def test_a_route_belongs_to_one_client(bench, instances):
    client, stranger = attach(bench, A, GROUP), attach(bench, A)
    for _ in range(instances):
        attach(bench, B, GROUP)
    assert [send(bench, client) == "error", send(bench, stranger)] == [False, "error"]


def test_a_port_that_the_server_knows_already_is_translated(bench):
    one, twin, _ = attach(bench, A), attach(bench, A), attach(bench, B)
    assert [send(bench, one, port=5), send(bench, twin, port=6), send(bench, twin, port=5)] == [2] * 3
    assert bench.last.four_tuple.source_port != 5


@pytest.mark.parametrize("state", ["previous port", "client's pin", "server's pin", "query", "reply"])
def test_a_port_with_a_history_is_routed(bench, monkeypatch, state):
    client, server, udp = attach(bench, A), attach(bench, B), bench.relay._udp
    assert send(bench, client) == 1
    sent = packets.FourTuple(socket.inet_aton(A), 5, socket.inet_aton(B), 2000)
    if state == "previous port":
        udp.flows.previous_ports = {(1, sent.key()): 6}
    elif state == "query":
        udp._repeats._queries.is_pending = lambda _, key: key == sent.key()
    elif state == "reply":  # the server has asked first, and gets its answer from a new port
        assert send(bench, server, B, 2000, (A, 69)) == 0
    else:
        number, key = (1, sent.key()) if state == "client's pin" else (2, sent.reply_key())
        udp.affinity.pin(flow := SimpleNamespace(), bench.relay._programs.get(number), key, "", 0)
        udp.affinity.release(flow)
    calls = count_calls(monkeypatch, begin=udp.datagrams._first_datagrams)
    assert (send(bench, client, port=5), calls["begin"]) == (1, 1)


def test_each_audited_conversation_is_audited(bench, monkeypatch):
    client, _ = attach(bench, A), attach(bench, B)
    bench.table.policy.put("policy", read(rule("audit", "", "port = 2000")).compiled, "allow", 0)
    monkeypatch.setattr(bench.relay._udp.outcomes, "audit", audit := Mock())
    assert [send(bench, client) for _ in range(3)] == [1] * 3
    assert audit.call_count == 3


def test_what_the_table_does_not_decide_alone_is_not_kept(bench):
    routes = SimpleNamespace(virtual=set(), decide=Mock())
    cache, caller = RouteCache(bench.table, routes), Caller(Identity(None, pack(A), (), 0))

    def is_kept(caller):
        cache.clear()
        cache.put("key", caller, route := CachedRoute(Lookup(pack(C), 9, UDP), []))
        cache.decide(caller, route)
        return cache.get("key") is route and route.decision is not None

    assert not is_kept(caller._replace(egress="gateway"))
    assert not is_kept(caller._replace(restriction=granting.restriction("a.test", False)))
    assert is_kept(caller)
    routes.virtual.add(pack(C))  # the host has lost its route to this address
    assert cache.get("key") is None
    routes.virtual.clear()
    by_name = rule("allow", "", "outside = true, domain = 'a.test'")
    bench.table.policy.put("policy", read(by_name).compiled, "deny", 0)
    assert not is_kept(caller)
    for number in range(MAX_ROUTES + 1):
        cache.put(number, caller, CachedRoute(Lookup(pack(C), 9, UDP), []))
    assert len(cache._cached) <= MAX_ROUTES
