"""A secure cluster behind NAT, on a lossy link, with wrong clocks, and beside Serf."""

import datetime
from pathlib import Path

import pytest

from support.delay import slow_link
from support.hosts import PATIENCE
from support.nat import put_behind
from support.needs import compile_c
from support.program import wait_until
from system.hosts.conftest import AGAIN
from system.hosts.serf import Serf, await_seen, await_shown
from system.secure import using
from system.secure.using import MARKER, TUNNEL_PORT, await_reached, client, found, has_marker, join, server
from unit.gossip.nodes import KEY
from unit.gossip.serf import stopping

pytestmark = pytest.mark.slow


def reach_each_other(start, one, two):
    """By TCP and UDP, in both directions."""
    actors = [(server(start, one, "one"), "two"), (server(start, two, "two"), "one")]
    for actor, name in actors:
        await_reached(actor, name)
        actor(AGAIN)
        assert actor(f"comes_back(datagram_to({name!r}), b'{MARKER}')")
    return actors


@pytest.mark.parametrize("hidden", ["admin", "member"])
def test_a_host_behind_nat(hosts, udp_on, hidden):
    admin, member, router = lab = hosts(3)
    inner = admin if hidden == "admin" else member
    put_behind(router, inner, TUNNEL_PORT)
    options = {admin: (), member: (), inner: ("--advertise", router.address)}
    found(admin, *options[admin])
    join(member, admin.token(), *options[member])
    lab.await_members([admin, member])
    with lab.capture() as packets:
        actors = reach_each_other(udp_on, admin, member)
        assert not has_marker(packets())
    for host in (admin, member):
        using.kill_wireguard(host)
        for actor, name in actors:
            await_reached(actor, name)
        wait_until(lambda host=host: not host.ask("status")["problems"], host.describe, PATIENCE)


def test_a_link_that_loses_packets(hosts, udp_on):
    admin, member = lab = hosts(2)
    found(admin)
    with slow_link(member.namespace, 0.05, loss=0.05), lab.capture() as packets:
        join(member, admin.token())
        lab.await_members()
        reach_each_other(udp_on, admin, member)
        assert not has_marker(packets())


def test_a_join_outlasts_two_lost_handshakes(hosts):
    admin, member = lab = hosts(2)
    found(admin)
    for host in lab:
        host.namespace.drop(f"udp dport {TUNNEL_PORT} udp length 156 numgen inc mod 1000 < 2")
    join(member, admin.token())
    assert admin.namespace.dropped() == 2


def test_datagrams_stop_going_outside_when_a_program_has_their_address(hosts, udp_on):
    one, two = lab = hosts(2)
    one.namespace.ip(f"route add default via {two.address}")
    using.secure(lab)
    caller = client(udp_on, one)
    caller(AGAIN)
    caller("early = datagram_to('10.1.0.2'); early.send(b'?')")
    wait_until(lambda: one.counters()["egress"], one.describe)
    server(udp_on, two, "late", ip="10.1.0.2")
    await_reached(caller, "10.1.0.2")
    with lab.capture() as packets:
        assert caller(f"comes_back(early, b'{MARKER}')")
        assert not has_marker(packets())


def clock(folder, years):
    """The environment of a switch whose clock is wrong. That of WireGuard stays right."""
    source, shim = Path(__file__).parents[1] / "hosts/src/clock.c", str(folder / f"clock{years}.so")
    compile_c(str(source), shim, "-shared", "-fPIC", f"-DAHEAD={years * 365 * 86400}L")
    return {"LD_PRELOAD": shim}


def test_hosts_with_wrong_clocks(hosts, udp_on, tmp_path):
    future, past = clock(tmp_path, 30), clock(tmp_path, -50)
    admin, member = lab = hosts(2)
    using.need_wireguard()
    admin.up("--node-interface", "eth0", "--secure", "--node-name", "h1", *using.LEAN, env=future)
    member.up("--join", admin.token(), "--node-name", "h2", *using.LEAN, env=past)
    [token] = admin.cli("token", "list", "-o", "json")
    assert datetime.datetime.fromisoformat(token["expires"]).year > datetime.date.today().year + 25
    lab.await_members()
    actors = reach_each_other(udp_on, admin, member)
    using.power_off(admin)
    admin.up(env=past)
    lab.await_members()
    server(udp_on, admin, "later")
    await_reached(actors[1][0], "later")
    await_reached(client(udp_on, admin), "two")
    admin.cli("members", "remove", "h2")
    assert not admin.services("two")
    wait_until(lambda: "was removed" in using.refusal(member, "token"), lambda: "the news, which mutual TLS carries")


def test_serf_stays_outside_the_tunnel(hosts, udp_on):
    one, two, other = lab = hosts(3)
    with stopping([]) as agents:
        serf = Serf(KEY, agents)
        agent = serf.agent(other)
        found(one, "--serf", serf.setting, "--serf-join", "{}:{}".format(*agent.where))
        join(two, one.token(), "--serf", serf.setting)
        await_seen([agent], {"h1": "alive", "h2": "alive"})
        await_shown([one, two], "alive", "agent-3")
        assert {row["addr"].split(":")[0] for row in agent.members().values()} == {host.address for host in lab}
        with lab.capture() as packets:
            reach_each_other(udp_on, one, two)
            assert not has_marker(packets())
        assert [row["name"] for row in one.cli("trust", "-o", "json")["hosts"]] == ["h1", "h2"]
        one.cli("members", "remove", "h2")
        assert not one.services("two")
