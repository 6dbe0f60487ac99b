"""Tests both sides of the refusal leases over a simulated network."""

import random

import pytest

from appswitch.linux.events.timers import Timers
from appswitch.model.address import ANY, LOOPBACK6, pack
from appswitch.model.cluster import refusal_lease
from appswitch.model.cluster.refusal_lease import DURATION, LeaseMessage, LeaseStep, ServicePort
from appswitch.model.service import TCP, UDP, PeerEndpoint
from appswitch.relay.other_hosts import granted_leases, received_leases
from appswitch.relay.other_hosts.granted_leases import GrantedLeases
from appswitch.relay.other_hosts.host_queries import RETRY_INTERVAL
from appswitch.relay.other_hosts.received_leases import MIN_QUERIES, RENEWAL_INTERVAL, ReceivedLeases
from appswitch.table.cluster.lease_expiries import LeaseExpiries
from support.manual_clock import ManualClock

PORT, SECOND_PORT, THIRD_PORT = (ServicePort(pack("10.0.0.1"), port, TCP) for port in (80, 81, 82))
CLIENT, SERVER, STRANGER = (PeerEndpoint((f"192.0.2.{n}", 5), bytes([n]) * 8) for n in (1, 2, 3))


class Network:
    """Connects a client's host to a server's. Messages stay in `in_flight` until the test delivers them."""

    def __init__(self, folder):
        self.clock = ManualClock(Timers, now=100.0)
        self.expiries = LeaseExpiries(str(folder))
        self.in_flight = []
        self.is_open = False
        self.finished = []
        self.restart_client()
        self.restart_server()

    def restart_client(self):
        self.received = ReceivedLeases(lambda: self.clock.now, self.send)

    def restart_server(self):
        self.clock = ManualClock(Timers, now=self.clock.now)
        self.granted = GrantedLeases(self.clock.timers, self.expiries, lambda *_: not self.is_open, self.send)

    def send(self, _receiver, message):
        self.in_flight.append(refusal_lease.decode(refusal_lease.encode(message)))

    def deliver(self, index=0):
        message = self.in_flight.pop(index)
        handler, sender = {
            LeaseStep.REQUEST: (self.granted.on_request, CLIENT),
            LeaseStep.GRANT: (self.received.on_grant, SERVER),
            LeaseStep.WITHDRAW: (self.received.on_withdrawal, SERVER),
            LeaseStep.RELEASE: (self.granted.on_release, CLIENT),
        }[message.step]
        handler(sender, message)

    def deliver_all(self):
        while self.in_flight:
            self.deliver()
        self.clock.advance(0)

    def asks(self, port=PORT, address=ANY):
        return bool(self.received.to_ask(port, address, {"server": SERVER}))

    def request(self, port=PORT):
        for _ in range(MIN_QUERIES):
            self.asks(port)

    def gets_lease(self, port=PORT):
        self.request(port)
        self.deliver_all()
        return not self.asks(port)

    def open_port(self):
        """Open the port as a worker does. The call has returned when `has_returned` says so."""
        self.is_open = True
        self.deadline = self.expiries.of(PORT, self.clock.now)
        self.finished = finished = []
        self.granted.withdraw(PORT, lambda: finished.append(True))

    def has_returned(self):
        return self.is_open and (bool(self.finished) or self.deadline <= self.clock.now)


@pytest.fixture
def network(tmp_path):
    return Network(tmp_path)


@pytest.mark.parametrize("seed", range(4))
def test_an_open_port_is_asked_about_despite_loss_reordering_and_restarts(network, seed):
    rng = random.Random(seed)
    skipped = 0
    for _ in range(10_000):
        match rng.choices(["wait", "deliver", "lose", "toggle", "restart"], [40, 45, 6, 8, 1])[0]:
            case "wait":
                network.clock.advance(rng.choice([0, 0.01, 0.1, 0.6]))
            case "deliver" if network.in_flight:
                network.deliver(rng.randrange(len(network.in_flight)))
            case "lose" if network.in_flight:
                network.in_flight.pop(rng.randrange(len(network.in_flight)))
            case "toggle" if network.is_open:
                network.is_open = False
            case "toggle":
                network.open_port()
            case "restart":
                rng.choice([network.restart_client, network.restart_server])()
        if not network.asks():
            skipped += 1
            assert not network.has_returned()
    assert skipped > 500


def test_a_lease_in_use_is_renewed_and_an_unused_one_leaves_nothing(network):
    assert network.gets_lease()
    requests = 0
    for _ in range(1000):
        network.clock.advance(0.01)
        assert not network.asks()
        requests += len(network.in_flight)
        network.deliver_all()
    assert requests == 10 // RENEWAL_INTERVAL
    network.clock.advance(DURATION)
    assert (network.granted.ports(), network.clock.timers.next_timeout()) == ([], None)


def test_rare_queries_request_no_lease(network):
    for _ in range(10):
        assert network.asks()
        network.clock.advance(RENEWAL_INTERVAL)
    assert not network.in_flight


def test_a_lease_covers_one_port_protocol_address_and_relay(network):
    assert network.gets_lease()
    assert network.asks(SECOND_PORT)
    assert network.asks(PORT._replace(proto=UDP))
    assert network.asks(address=LOOPBACK6)
    assert network.received.to_ask(PORT, ANY, {"server": SERVER, "new": STRANGER}) == {"new": STRANGER}
    assert network.received.to_ask(PORT, ANY, {"server": STRANGER}) == {"server": STRANGER}


def test_a_withdrawal_is_repeated_until_its_holder_confirms_it(network):
    assert network.gets_lease()
    network.open_port()
    release = network.in_flight.pop()._replace(step=LeaseStep.RELEASE)
    network.granted.on_release(STRANGER, release)
    network.granted.on_release(CLIENT, release._replace(number=release.number - 1))
    network.clock.advance(RETRY_INTERVAL)
    assert not network.has_returned()
    network.deliver_all()
    assert network.has_returned()


def test_a_host_grants_only_for_itself(network):
    network.request()
    network.received.on_grant(STRANGER, network.in_flight.pop()._replace(step=LeaseStep.GRANT))
    relays = {"server": SERVER, "stranger": STRANGER}
    assert network.received.to_ask(PORT, ANY, relays) == relays


def test_no_lease_is_granted_that_workers_cannot_learn_of(tmp_path):
    assert not Network(tmp_path / "missing").gets_lease()


def test_requests_beyond_the_limit_are_declined(network, monkeypatch):
    monkeypatch.setattr(granted_leases, "MAX_LEASES", 2)
    assert [network.gets_lease(port) for port in (PORT, SECOND_PORT, THIRD_PORT)] == [True, True, False]
    network.clock.advance(DURATION)
    assert network.gets_lease(THIRD_PORT)


def test_a_port_that_was_forgotten_at_the_limit_is_asked_about_again(network, monkeypatch):
    monkeypatch.setattr(received_leases, "MAX_PORTS", 2)
    network.restart_client()
    assert all(network.gets_lease(port) for port in (PORT, SECOND_PORT, THIRD_PORT))
    network.open_port()
    network.deliver_all()
    assert network.has_returned()
    assert network.asks()


def test_malformed_messages_are_rejected():
    message = LeaseMessage(LeaseStep.GRANT, 1, PORT, ANY)
    valid = refusal_lease.encode(message)
    unknown = message._replace(step=0), message._replace(step=5), message._replace(port=PORT._replace(proto=1))
    for payload in (refusal_lease.MARKER, valid[:-1], valid + b"\0", *map(refusal_lease.encode, unknown)):
        assert refusal_lease.decode(payload) is None
