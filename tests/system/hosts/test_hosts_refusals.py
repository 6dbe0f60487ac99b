"""Repeated refusals ask no other host, and yet a port that opens there works at the first attempt."""

import os
import signal
from contextlib import closing, contextmanager
from itertools import count

import pytest

from support import modes
from support.hosts import Hosts
from support.program import wait_until
from system.kernel.conftest import kernel_on, udp_on

pytestmark = pytest.mark.slow

__all__ = ["kernel_on", "udp_on"]

both_protocols = pytest.mark.parametrize("protocol", ["tcp", "udp"])
_numbers = count()


@pytest.fixture(scope="module")
def pair(appswitch_command):
    """Start two hosts that are slow to declare each other failed, because the tests stop a router."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Hosts(2, appswitch_command)) as lab:
        lab.up("--timings", "wan", "--workers", "1")
        yield lab


@contextmanager
def stopped(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def losing_withdrawals(host):
    host.namespace.drop("udp dport != 7942")
    try:
        yield
    finally:
        host.namespace.pass_all()


class Application:
    """A server and a client of one name on two hosts. The client tries a port that is closed at first."""

    def __init__(self, lab, start, protocol, address="127.0.0.1", port=8125):
        self.here, self.there = lab
        self.name = f"shop{next(_numbers)}"
        self.server = start(self.there, self.name)
        self.server("first = listen(80)")
        self.here.wait_service(self.name, 80)
        self.client = start(self.here, self.name)
        if protocol == "tcp":
            self.attempt = f"outcome('{address}', {port})"
            self.serve = f"greet(listen({port}, '{address}'), '?')"
        else:
            self.attempt = f"ask('{address}', {port})"
            self.serve = f"s = udp({port}, '{address}'); echo(s)"

    def queries_for_refusals(self, attempts=5):
        before = self.here.counters()["udp_asked"]
        assert self.client(f"[{self.attempt} for _ in range({attempts})]") == ["ECONNREFUSED"] * attempts
        self.last_counters = self.here.counters()
        return self.last_counters["udp_asked"] - before

    def await_lease(self):
        wait_until(lambda: self.queries_for_refusals() == 0, lambda: "refusals without a query")

    @contextmanager
    def opening_the_port(self):
        """Check that the first attempt after the block succeeds, although the new row has not been published."""
        router = self.there.role("router")
        self.queries_for_refusals()  # this renews the lease, which must not expire before the attempt
        before = self.last_counters
        with stopped(router):
            yield
            self.client.begin(self.attempt)
            wait_until(
                lambda: self.here.counters()["udp_asked"] > before["udp_asked"] or not self.client.still_busy(0),
                self.here.describe,
            )
        # A query is given up after half a second, which may be too early on a busy machine.
        assert self.client.end() == "?" or self.here.counters()["udp_unanswered"] > before["udp_unanswered"]


@pytest.mark.extended
@both_protocols
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_port_that_was_refused_without_asking_works_at_once(pair, udp_on, protocol, address):
    app = Application(pair, udp_on, protocol, address)
    app.await_lease()
    with app.opening_the_port():
        app.server(app.serve)


@both_protocols
def test_a_new_program_waits_for_a_lease_that_cannot_be_withdrawn(pair, udp_on, protocol):
    app = Application(pair, udp_on, protocol)
    app.await_lease()
    with app.opening_the_port(), losing_withdrawals(app.here):
        udp_on(app.there, app.name)(app.serve)


@both_protocols
@pytest.mark.parametrize("role", [pytest.param("relay", marks=pytest.mark.extended), "worker"])
def test_the_wait_survives_a_crash(pair, udp_on, protocol, role):
    app = Application(pair, udp_on, protocol)
    [victim] = [row["pid"] for row in app.there.ask("status")["processes"] if row["role"].startswith(role)]
    app.await_lease()
    with app.opening_the_port(), losing_withdrawals(app.here):
        app.server.begin(app.serve)
        wait_until(lambda: app.there.parked() or not app.server.still_busy(0), app.there.describe)
        os.kill(victim, signal.SIGKILL)
        app.server.end()


@pytest.mark.extended
@both_protocols
@pytest.mark.parametrize("generator", ["kernel", "ptrace"])
def test_other_generators_withdraw_leases(pair, udp_on, kernel_on, protocol, generator):
    app = Application(pair, udp_on, protocol)
    if generator == "kernel":
        server = kernel_on(app.there, app.name)
    else:
        server = udp_on(app.there, app.name, options=["--generator=ptrace"])
    server("None")
    app.await_lease()
    with app.opening_the_port():
        server(app.serve)


def test_a_listener_at_another_address_does_not_prevent_a_lease(pair, udp_on):
    app = Application(pair, udp_on, "tcp", "::1")
    app.server("four = listen(8125, '127.0.0.1')")
    app.await_lease()


@pytest.mark.extended
def test_a_connected_socket_prevents_a_lease_for_its_port_alone(pair, udp_on):
    app = Application(pair, udp_on, "udp")
    app.server("other = udp(8126); s = udp(8125); s.connect(('127.0.0.1', 9))")
    assert app.queries_for_refusals(10) >= 10
    app.server("s.close()")
    app.await_lease()


def test_a_udp_port_that_the_kernel_may_assign_is_always_asked_about(pair, udp_on):
    assert Application(pair, udp_on, "udp", port=40000).queries_for_refusals(10) >= 10


def test_other_hosts_learn_the_number_of_unnamed_programs(pair, udp_on):
    here, there = pair

    def await_count(wanted):
        wait_until(lambda: sum(row["programs"] for row in here.members()) == wanted, lambda: str(here.members()))

    await_count(0)
    udp_on(there)
    await_count(1)
