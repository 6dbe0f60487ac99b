"""What the listings say about programs of one name that call each other at localhost, on one host and on two."""

import pytest

from appswitch.model.telemetry.flow import NO_LISTENER, ONLY_IPV4
from system.flows.asking import request

pytestmark = pytest.mark.slow

TRY_BOTH = "[outcome(address, 80) for address in ('::1', '127.0.0.1')]"


def refusals(host):
    """Return the reasons of the refused flows, and how many refusals `top` and the two metrics count."""
    reasons = [flow["rule"] for flow in host.cli("flows", "--verdict", "refused", "-o", "json")]
    in_top = sum(link["refusals"] for link in request(host, "traffic", seconds=3600)["links"])
    in_totals = sum(row["count"] for row in host.ask("flow_totals") if row["verdict"] == "refused")
    return reasons, in_top, host.counters()["refused"], in_totals


def test_only_a_client_that_stays_at_ipv6_is_shown_as_refused(hosts, actor_on):
    near, far = lab = hosts(2)
    lab.up()
    actor_on(far, "shop")("greet(listen(80), 'hello')")
    near.wait_service("shop", 80)
    for host in lab:
        healthy, stubborn = actor_on(host, "shop"), actor_on(host, "shop")
        assert [healthy(TRY_BOTH) for _ in range(3)] == [["ECONNREFUSED", "hello"]] * 3
        assert refusals(host) == ([], 0, 0, 0)
        assert stubborn("outcome('::1', 80)") == "ECONNREFUSED"
        assert refusals(host) == ([ONLY_IPV4], 1, 0, 0)
        assert healthy("outcome('::1', 81)") == "ECONNREFUSED"
        reasons, *counts = refusals(host)
        assert (reasons[1].startswith(NO_LISTENER), counts) == (True, [2, 1, 1])


def test_a_connection_shows_its_peers_host(hosts, actor_on):
    near, far = lab = hosts(2)
    lab.up()
    names = {host: next(row["name"] for row in host.members() if row["own"]) for host in lab}
    remote, local, client = actor_on(far, "shop"), actor_on(near, "shop"), actor_on(near, "shop")
    remote("l = listen(80)")
    local("l = listen(81)")
    near.wait_service("shop", 80)
    client("kept = [call('127.0.0.1', port) for port in (80, 81)]")
    remote("kept = take(l)")

    def peer_hosts(host):
        ends = host.cli("ps", "--connections", "-o", "json")
        return {end["peer" if end["side"] == "client" else "local"]: end["peer_host"] for end in ends}

    assert peer_hosts(near) == {"127.0.0.1:80": names[far], "127.0.0.1:81": None}
    assert peer_hosts(far) == {"127.0.0.1:80": names[near]}
    assert names[far] in near.cli("ps", "--connections")
