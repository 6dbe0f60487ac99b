"""What an ingress gateway does with a client that it cannot serve. The gateway runs in this process."""

import resource
import socket
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from appswitch.gateway.context import Context
from appswitch.gateway.ingress import _IngressDialer
from appswitch.gateway.target import Target
from appswitch.header import egress
from appswitch.model.address import LOOPBACK4, pack
from appswitch.model.cluster.gateway import GatewaySettings
from appswitch.model.options.publication import Publication
from appswitch.model.service import UDP, PeerEndpoint
from appswitch.table.store import Table
from appswitch.table.telemetry import counters
from support.program import DEADLINE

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


def test_a_client_is_reset_if_the_gateway_cannot_reach_its_instance(context):
    """The instance is on another host, and this one has no keys."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), DEADLINE) as client,
    ):
        accepted, (_, port) = listener.accept()
        row = replace(egress.row(PeerEndpoint(listener.getsockname(), bytes(8)), VIP, 80), host="b")
        _IngressDialer(context, accepted, (LOOPBACK4, port), [row]).dial()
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
