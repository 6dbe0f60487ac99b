"""Which clients an ingress gateway can serve, and what it does with the others. The gateway runs in this process."""

import resource
import socket
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from appswitch.gateway.context import Context
from appswitch.gateway.ingress import _IngressDialer
from appswitch.gateway.target import Target
from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.cluster.gateway import GatewaySettings
from appswitch.model.options.publication import GatewayPort, Publication
from appswitch.model.service import TCP, UDP, PeerEndpoint
from appswitch.peer.header import egress
from appswitch.table.cluster import gateways
from appswitch.table.store import Table
from appswitch.table.telemetry import counters
from support.program import DEADLINE
from unit.cluster import mirrors

VIP = pack("100.64.1.2")


@pytest.fixture
def context(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(resource, "setrlimit", lambda *_: None)
    (tmp_path / "state").mkdir()
    with closing(Table(str(tmp_path / "table"))) as table:
        made = Context(GatewaySettings(), table, counters.Counters("counters"))
        with closing(made.loop):
            yield made


def test_a_client_of_a_port_without_instances_is_counted(context):
    target = Target(context)
    target.set_publications([Publication("a", 1, "web", VIP, 0, ["all"], SimpleNamespace(inner=80, proto=UDP))])
    assert target.order(LOOPBACK4) == []
    assert counters.read("counters")["gateway_refused"] == 1


class Reload:
    """The steps in which a gateway learns that a listener passes from program 1 to program 2."""

    def __init__(self, context):
        self._table, self.target = context.table, Target(context)
        self.publish(1)
        self.give_listener(1)
        self.read_publications()
        assert self.is_open

    @property
    def is_open(self):
        return self.target.is_served(v4=True)

    def publish(self, program, uid=0, at="gateways", port=8080):
        record = ["web", VIP, uid, [at], [GatewayPort(port, 80, TCP)]]
        self._table.records.put(gateways.PUBLICATION, str(program), record)

    def withdraw(self, program):
        gateways.put_publications(self._table.records, program, None)

    def give_listener(self, program):
        self._table.put_service(mirrors.row(vip=VIP, program=program), takes_over=True)

    def read_publications(self):
        self.target.set_publications(list(gateways.publications(self._table.records, "")))


def test_a_port_stays_open_if_the_listener_moves_before_the_new_publication_is_read(context):
    reload = Reload(context)
    reload.publish(2)
    reload.give_listener(2)
    assert reload.is_open


def test_a_port_stays_open_if_the_old_publication_ends_before_the_listener_moves(context):
    reload = Reload(context)
    reload.publish(2)
    reload.withdraw(1)
    for _ in range(2):
        reload.read_publications()
        assert reload.is_open
    reload.give_listener(3)  # a program that publishes nothing
    assert not reload.is_open


@pytest.mark.parametrize("difference", [{"uid": 1000}, {"at": "another"}, {"port": 9090}], ids=str)
def test_a_different_publication_does_not_count_before_the_gateway_has_allowed_it(context, difference):
    reload = Reload(context)
    reload.publish(2, **difference)
    reload.give_listener(2)
    assert not reload.is_open


@pytest.mark.security
def test_an_instance_gets_no_clients_once_the_port_is_another_user_s(context):
    reload = Reload(context)
    reload.publish(2, uid=1000)
    reload.withdraw(1)
    reload.read_publications()
    assert not reload.is_open


def test_a_client_is_reset_if_the_gateway_cannot_reach_its_instance(context):
    """The instance is on another host, and this one has no keys."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), DEADLINE) as client,
    ):
        accepted, (_, port) = listener.accept()
        row = replace(egress.row(PeerEndpoint(listener.getsockname(), bytes(8)), VIP, 80), host="b")
        _IngressDialer(context, Target(context), accepted, (LOOPBACK4, port), [row]).dial()
        assert counters.read("counters")["gateway_refused"] == 1
        with pytest.raises(ConnectionResetError):
            client.recv(1)


def test_a_failing_callback_does_not_end_the_gateway(context):
    called = []
    context.loop.call_later(0, lambda: 1 / 0)
    context.loop.call_later(0, lambda: called.append("next"))
    context.loop.turn(0)
    assert called == ["next"]
    assert counters.read("counters")["faults"] == 1
