"""Abandoned tunnels to a proxy are bounded in number and in time."""

import socket
from types import SimpleNamespace

from appswitch.linux.events.timers import Timers
from appswitch.trap.transports import proxy
from appswitch.trap.transports.proxy import AbandonedTunnel, PendingTunnels


def connect_with(options, address=b"second"):
    return SimpleNamespace(end=SimpleNamespace(peer=(address, 443), options=options))


def test_only_a_tunnel_that_is_taken_stays_open(monkeypatch):
    monkeypatch.setattr(proxy, "MAX_ABANDONED", 2)
    timers = Timers(lambda: 0.0)
    tunnels = PendingTunnels(timers)
    with socket.socket() as evicted, socket.socket() as taken, socket.socket() as expired:
        for sock in (evicted, taken, expired):
            tunnels.keep(AbandonedTunnel("target", connect_with({}), sock, None, {b"first"}))
        assert evicted.fileno() == -1
        assert tunnels.take("other", connect_with({})) is None
        assert tunnels.take("target", connect_with({}, b"first")) is None
        assert tunnels.take("target", connect_with({(socket.SOL_SOCKET, socket.SO_KEEPALIVE): b"\1"})) is None
        assert tunnels.take("target", connect_with({})).sock is taken
        timers.run_timers(proxy.ABANDONED_LIFETIME)
        assert expired.fileno() == -1
        assert taken.fileno() >= 0
