"""Pings to the programs of other hosts, also of the previous release, and through a gateway."""

import os
import signal
from contextlib import closing

import pytest

from appswitch.relay.ping.other_hosts import MAX_PENDING
from support import released
from support.hosts import Hosts
from support.policies import rule
from support.program import wait_until
from system.grants.world import GIT4, world
from system.hosts.conftest import pair
from system.ping.using import ALL_GROUPS, GROUP_RANGE, as_ipv6, await_result, denials, echo_requests, flows

__all__ = ["pair"]
pytestmark = pytest.mark.slow


@pytest.mark.also_secure
def test_a_name_on_another_host_replies_while_that_host_answers(pair, pinger_on):
    near, far = pair
    pinger_on(far, "idle", "--hostname=idle-1", ip="100.64.9.2")
    pinger_on(far, "six", ip="fd00:9::2")
    client = pinger_on(near, "client")
    for to in ("idle", as_ipv6("100.64.9.2"), "six", "idle-1"):
        await_result(client, f"[ping('{to}'), ping('{to}', size=65000)]", ["reply"] * 2)
    relay = far.role("relay")
    os.kill(relay, signal.SIGSTOP)
    try:
        assert client("ping('idle', seconds=1)") == "lost"
    finally:
        os.kill(relay, signal.SIGCONT)
    assert client("ping('idle')") == "reply"


def test_an_instance_of_the_own_name_is_asked_on_its_host(pair, pinger_on):
    near, far = pair
    pinger_on(far, "peers", "--hostname=peer-1")
    await_result(pinger_on(near, "peers", "--hostname=peer-2"), "ping('peer-1')")
    assert [row["transport"] for row in near.ask("flows")["flows"] if row["client"] == "peers"][-1] == "remote"


@pytest.mark.security
@pytest.mark.also_secure
@pytest.mark.parametrize("listens", [False, True])
def test_another_group_gets_no_reply(pair, pinger_on, listens):
    near, far = pair
    name = f"shop{listens:d}"
    server = pinger_on(far, name, tags=["group=shop"])
    if listens:
        server("kept = listen(80)")
        near.wait_service(name, 80)
    await_result(pinger_on(near, tags=["group=shop"]), f"ping('{name}')")
    assert pinger_on(near, f"guest{listens:d}", tags=["group=guests"])(f"ping('{name}')") == "filtered"
    # Without a row, only the server's host knows its group.
    assert [len(denials(host, f"guest{listens:d}")) for host in pair] == [1, not listens]


@pytest.mark.security
def test_a_served_port_lets_a_client_ping(pair, pinger_on, apply_policy):
    near, far = pair
    server, client = pinger_on(far, "db"), pinger_on(near, "api")
    await_result(client, "ping('db')")
    apply_policy(near, 'default = "deny"\n' + rule("allow", "name = 'api'", "port = 5432"))
    await_result(client, "ping('db')", "filtered")
    server("served = listen(5432)")
    await_result(client, "ping('db')")


@pytest.mark.security
def test_a_flood_cannot_fill_the_queue_of_another_host(pair, pinger_on):
    near, far = pair
    pinger_on(far, "flooded")
    loud, other = pinger_on(near, "loud"), pinger_on(near, "other")
    await_result(loud, "ping('flooded')")
    relay, before = far.role("relay"), near.counters()["udp_sent"]
    os.kill(relay, signal.SIGSTOP)
    try:
        assert loud("flood('flooded', 400) or ping('other')") == "reply"
        assert near.counters()["udp_sent"] - before < 2 * MAX_PENDING
        other("own = Pinger('flooded'); own.send(b'')")
    finally:
        os.kill(relay, signal.SIGCONT)
    assert other("own.receive()[0]") == 1
    await_result(loud, "ping('flooded', seconds=1)")


@pytest.mark.security
def test_no_request_bypasses_a_gateway(appswitch_command, pinger_on):
    with world(appswitch_command, 2) as internet:
        gateway, inner = internet
        inner.namespace.sysctl(GROUP_RANGE, ALL_GROUPS)
        gateway.up("--node-interface", "eth0", "--egress-gateway")
        inner.up("--join", gateway.token())
        with closing(pinger_on(inner, "routed", "--egress=gateway")) as client, internet.capture() as captured:
            wait_until(lambda: not client.errno(f"call('{GIT4}', 7).close()"), lambda: "the gateway")
            assert client(f"ping('{GIT4}')") == "filtered"
            assert not echo_requests(captured())
            assert "gateway carries only TCP and UDP" in flows(inner, "routed")[-1][1]


@pytest.mark.security
def test_a_released_host_answers_before_and_after_its_upgrade(appswitch_command, public, pinger_on):
    with closing(Hosts(2, appswitch_command)) as cluster:
        old, new = cluster
        released.use(old, released.Versions(appswitch_command, public).released)
        old.up("--node-interface", "eth0")
        new.up("--join", old.token())
        idle = pinger_on(old, "idle", tags=["group=shop"])
        member, guest = (pinger_on(new, group, tags=[f"group={group}"]) for group in ("shop", "guests"))

        def check() -> None:
            await_result(member, "ping('idle', seconds=1)")
            await_result(idle, "ping('shop', seconds=1)")
            assert guest("ping('idle')") == "filtered"

        check()
        released.use(old, appswitch_command)
        old.cli("up", "--upgrade")
        check()
        for actor in (idle, member, guest):
            actor.close()
