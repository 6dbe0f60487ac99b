"""A running cluster becomes secure."""

import os
import signal
from contextlib import closing

import pytest

from appswitch.control import client as switch_client
from appswitch.control.requests import ControlRequest
from support.delay import slow_link
from support.hosts import PATIENCE
from support.program import wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4, Edge
from system.kernel.using import await_transport
from system.secure import using
from system.secure.using import LEAN, await_reached, client, has_marker, in_the_clear, refusal, server

pytestmark = pytest.mark.slow

_LOAD = """
outcomes, running = {}, True
def load(attempt):
    while running:
        outcome = str(attempt())
        outcomes[outcome] = outcomes.get(outcome, 0) + 1
threads = [threading.Thread(target=load, args=[attempt], daemon=True) for attempt in [%s] * 3]
for thread in threads: thread.start()
"""
_END = "running = False; [thread.join() for thread in threads]"


def request(host, action, **fields):
    """One step of a command."""
    switch_client.request(switch_client.RunDir(str(host.run_dir)), ControlRequest(op="trust", action=action, **fields))


def test_no_connection_is_lost(appswitch_command, udp_on, kernel_on):
    using.need_wireguard()
    with closing(Edge(appswitch_command)) as edge, edge.server(OUTSIDE4, 80):
        edge.begin(g1=(*GATEWAY, *LEAN), a=("--egress", "gateway", *LEAN))
        old_key = using.ring(edge.a).secret
        web, fast = server(udp_on, edge.g1, "web"), server(kernel_on, edge.g1, "fast")
        plain, hooked = client(udp_on, edge.a), client(kernel_on, edge.a)
        await_reached(plain, "web")
        await_reached(hooked, "fast")
        await_transport(edge.a, hooked, "fast", "kernel")
        plain("held, datagrams = call('web', 80), datagram_to('web'); talk(datagrams, b'?')")
        with slow_link(edge.a.namespace, 0.05):
            plain(_LOAD % f"lambda: reaches('web'), lambda: outcome('{OUTSIDE4}', 80)")
            hooked(_LOAD % "lambda: reaches('fast')")
            assert "waiting" not in edge.g1.cli("trust", "init")
            assert edge.a.cli("trust", "-o", "json")["authority"] == edge.g1.cli("trust", "-o", "json")["authority"]
            assert "only an admin host" in refusal(edge.a, "trust", "enforce")
            assert "The cluster is secure" in edge.g1.cli("trust", "enforce")
            for actor in (plain, hooked):
                actor(_END)
        assert (set(plain("outcomes")), set(hooked("outcomes"))) == ({"True", "10.78.0.1"}, {"True"})
        assert plain("repeats(held)")
        assert plain("talk(datagrams, b'!')") == "!"
        assert edge.a.cli("trust", "-o", "json")["clear_connections"] == 1
        with edge.capture() as packets:
            assert plain("reaches('web')") is hooked("reaches('fast')") is True
            assert not has_marker(packets())
        for host in (edge.g1, edge.a):
            assert " ERROR " not in host.describe()
            wait_until(lambda host=host: not host.ask("status")["problems"], lambda host=host: str(host.ask("status")))
        assert old_key not in using.ring(edge.a).secrets
        assert "needs a new token" in refusal(edge.b, "up", "--join", edge.token)
        for actor in (web, fast, plain, hooked):
            actor.close()


def test_upgrades_and_router_restarts_lose_no_connection(hosts, udp_on, kernel_on):
    one, two = lab = hosts(2)
    using.secure(lab)
    server(udp_on, two, "web")
    server(kernel_on, two, "fast")
    callers = {"web": client(udp_on, one), "fast": client(kernel_on, one)}
    for name, caller in callers.items():
        await_reached(caller, name)
    with slow_link(one.namespace, 0.05):
        for name, caller in callers.items():
            caller(_LOAD % f"lambda: reaches({name!r})")
        for host in lab:
            router = using.pid_of(host, "router")
            os.kill(router, signal.SIGKILL)
            wait_until(lambda host=host, router=router: using.pid_of(host, "router") != router, host.describe)
            lab.await_members()
            host.up("--upgrade")
            lab.await_members()
        for caller in callers.values():
            caller(_END)
    assert [set(caller("outcomes")) for caller in callers.values()] == [{"True"}] * 2


def test_an_interrupted_conversion_is_resumed(hosts, udp_on):
    using.need_wireguard()
    admin, late, away = lab = hosts(3)
    admin.up("--node-interface", "eth0", "--node-name", "h1", *LEAN)
    token = admin.token()
    lab.at_once(lambda host: using.join(host, token), [late, away])
    lab.await_members()
    server(udp_on, late, "web")
    caller = client(udp_on, admin)
    await_reached(caller, "web")
    caller("held = call('web', 80)")

    def states():
        return [row["state"] for row in admin.cli("trust", "-o", "json")["hosts"]]

    admin.namespace.drop(f"ip saddr {late.ipv4} tcp dport {using.TUNNEL_PORT}")  # so that this host cannot enroll
    request(admin, "init")
    wait_until(lambda: states() == ["enrolled", "waiting", "enrolled"], lambda: str(states()))
    assert "h2 has no certificate" in refusal(admin, "trust", "enforce")
    assert "has an authority already" in refusal(away, "trust", "init")
    admin.namespace.pass_all()
    wait_until(lambda: states() == ["enrolled"] * 3, lambda: str(states()), PATIENCE)
    using.power_off(away)
    request(admin, "advance", stage=1)
    os.kill(using.pid_of(admin, "supervisor"), signal.SIGKILL)
    await_reached(caller, "web")
    wait_until(lambda: "not complete" in str(late.ask("status")["problems"]), lambda: str(late.ask("status")))
    assert "h3 does not answer" in refusal(admin, "trust", "enforce")
    assert "h3 has not confirmed" in refusal(admin, "trust", "enforce", "--force", status=3)
    assert caller("repeats(held)")
    away.up("--join", token)  # as its unit would
    lab.await_members()
    with lab.capture() as packets:
        await_reached(client(udp_on, away), "web")
        assert not in_the_clear(packets())


def test_two_authorities_are_reported(hosts):
    using.need_wireguard()
    lab = hosts(2)
    lab.up(*LEAN)
    lab.split(lab[:1], lab[1:])
    lab.at_once(lambda host: request(host, "init"))
    lab.heal()
    for host in lab:
        wait_until(lambda host=host: "has another authority" in str(host.ask("status")["problems"]), str, PATIENCE)
