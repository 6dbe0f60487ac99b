"""Failover between egress gateways, without sockets or a real clock."""

import math
import time
from dataclasses import replace
from errno import ECONNREFUSED, EHOSTUNREACH, ENETUNREACH, ENOBUFS, ETIMEDOUT

import pytest

from appswitch.model.routing.balance import endpoint
from appswitch.model.service import PeerEndpoint
from appswitch.peer.dialer import State
from appswitch.peer.gateway_dialer import DESTINATION_TIMEOUT, GatewayDialer
from appswitch.peer.header import egress
from appswitch.peer.hosts import MAX_LOST_SYNS, Hosts, Peer

ROWS = [
    replace(egress.row(PeerEndpoint((f"host{n}", 1), b""), bytes(16), 80), instance=n, host=f"g{n}") for n in range(2)
]
WORKS, DEAD_UPLINK = (0, 0), (math.inf, 0)


class Simulated(GatewayDialer):
    """For each gateway: the second from which its destination answers, and the errno. SYNs are repeated each second."""

    def __init__(self, *gateways):
        self.hosts, self.gateways = Hosts(), gateways
        self.zero = self.now = time.monotonic() + 3600
        super().__init__(self.hosts, ROWS[: len(gateways)], lambda: self.now)
        self.next()
        while self.poll() is State.CONNECTING:
            self.now += 0.25
        self.took = round(self.now - self.zero, 6)  # the start is the real clock's, so rounding errors vary

    def _open(self):
        return self.on_reply(egress.GatewayReply(egress.ACKNOWLEDGED, "", 2))

    def _is_ready(self):
        since, code = self.gateways[self.row.instance]
        last_syn = self.started_at + int(self.now - self.started_at)
        return last_syn - self.zero >= since and self.on_reply(egress.GatewayReply(code, "", 2))

    def _abort(self, error):
        pass


@pytest.mark.parametrize(
    ("gateways", "winner", "is_new_home", "blamed"),
    [
        ([WORKS, WORKS], "g0", True, []),
        ([(1, 0), WORKS], "g0", True, []),  # one lost SYN
        ([DEAD_UPLINK, WORKS], "g1", True, [0]),
        ([DEAD_UPLINK, (0, ECONNREFUSED)], "g1", True, [0]),
        ([(0, ECONNREFUSED), WORKS], "g0", True, []),
        ([(0, EHOSTUNREACH), WORKS], "g1", True, []),
        ([(0, ENOBUFS), WORKS], "g1", False, []),
        ([(2, 0), (2, 0)], "g1", False, []),  # the destination was away
        ([(4, 0), (4, 0)], "g0", False, []),
        ([DEAD_UPLINK, (5, 0)], "g1", False, []),
        ([(100, 0)], "g0", True, []),
    ],
)
def test_failover_happens_only_when_the_gateway_is_at_fault(gateways, winner, is_new_home, blamed):
    dialer = Simulated(*gateways)
    assert (dialer.state, dialer.row.host, dialer.should_keep_gateway) == (State.CONNECTED, winner, is_new_home)
    assert list(dialer.hosts.silent()) == [endpoint(ROWS[n]) for n in blamed]


@pytest.mark.parametrize(
    ("gateways", "code", "failure"),
    [
        ([DEAD_UPLINK, DEAD_UPLINK], ETIMEDOUT, "Connection timed out"),
        ([(0, ENETUNREACH)], ENETUNREACH, "gateway g0: Network is unreachable"),
        ([(0, ENOBUFS), (0, ENOBUFS)], ENOBUFS, "gateway g1: No buffer space available"),
    ],
)
def test_the_cause_is_kept_when_all_fail(gateways, code, failure):
    dialer = Simulated(*gateways)
    assert (dialer.state, dialer.program_error, dialer.failure) == (State.FAILED, code, failure)
    assert dialer.took <= DESTINATION_TIMEOUT


def test_only_consecutive_losses_turn_data_in_syns_off():
    peer = Peer()
    assert not any(peer.early_data_sent(1, 2, lost=True) for _ in range(100))  # one outage, many connects
    assert not any(peer.early_data_sent(n, n + 1, lost=n % 2 == 0) for n in range(3, 20))
    assert peer.takes_early_data(20)
    assert [peer.early_data_sent(n, n + 1, lost=True) for n in range(20, 20 + MAX_LOST_SYNS)][-1]
    assert not peer.takes_early_data(30)
