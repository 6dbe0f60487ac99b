"""The options that `appswitch forward` shares with `run` have their effect on a forwarder."""

import pytest

from system.forward.conftest import internet
from system.forward.machine import await_state, connect, listen

__all__ = ["internet"]

pytestmark = pytest.mark.slow

OUTSIDE = "192.0.2.1"


@pytest.fixture(scope="module")
def host(internet):
    internet.add_address(OUTSIDE)
    return internet[0]


def test_a_named_forwarder_has_its_address_balance_and_weight(internet, host, forward):
    with listen(internet.outside, OUTSIDE, 5432):
        forward(host, "--name=db", f"{OUTSIDE}:5432", "--ip=10.9.9.9", "--balance=least-connections", "--weight=3")
        row = await_state(host, "db", "up")
    assert (row["vip"], row["balance"], row["weight"]) == ("10.9.9.9", "least-connections", 3)


def test_a_failed_probe_cuts_connections_for_another_instance(internet, host, forward, actor_on):
    client = actor_on(host)
    with listen(internet.outside, OUTSIDE, 6379) as listener:
        forward(host, "--name=cache", f"{OUTSIDE}:6379", "--health=tcp", "--health-interval=0.1", "--health-cut=0")
        await_state(host, "cache", "up")
        client("sock = call('cache', 6379); sock.sendall(b'x')")
        while not (held := listener.accept()[0]).recv(1):  # probes send nothing
            held.close()
        actor_on(host, "cache")("listener = listen(6379)")
    with held:
        await_state(host, "cache", "unhealthy")
        assert client("outcome_of(lambda: sock.recv(1).decode())") in ("", "ECONNRESET")


@pytest.mark.security
def test_egress_options_limit_a_forwarder(internet, host, forward):
    with listen(internet.outside, OUTSIDE, 7000) as listener, listen(internet.outside, OUTSIDE, 7001):
        allowed = f"--egress-allow={OUTSIDE}:7000"
        assert "is denied" in forward(host, f"{OUTSIDE}:7000", "--egress=deny", fails=True).errors()
        assert "is denied" in forward(host, f"{OUTSIDE}:7001", allowed, fails=True).errors()
        forward(host, f"{OUTSIDE}:7000", allowed)
        with connect(host, 7000):
            listener.accept()[0].close()


def test_a_forwarder_connects_through_a_proxy(internet, host, forward):
    with listen(internet.outside, OUTSIDE, 3128) as proxy:
        forward(host, "192.0.2.9:7002", f"--egress-proxy={OUTSIDE}:3128")
        with connect(host, 7002), proxy.accept()[0] as sock:
            assert sock.recv(999).startswith(b"CONNECT 192.0.2.9:7002 ")
