"""What the removal of a host ends, and what that host can still do."""

import socket
from contextlib import ExitStack, closing

import pytest

from support.policies import apply
from support.program import DEADLINE, wait_until
from system.gateway.edge import GATEWAY, Edge, exposed
from system.secure import using
from system.secure.using import LEAN, await_reached, client, refusal, server

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]


@pytest.mark.parametrize("is_converted", [False, True], ids=["secure from the start", "older than the tunnel"])
def test_every_kind_of_connection_is_reset(appswitch_command, udp_on, kernel_on, is_converted):
    using.need_wireguard()
    with closing(Edge(appswitch_command)) as edge:
        edge.begin(g1=(*GATEWAY, *LEAN, *["--secure"] * (not is_converted)), a=LEAN)
        web = server(udp_on, edge.a, "web", options=exposed(8080))
        callers = [client(udp_on, edge.g1), client(kernel_on, edge.g1)]  # the second by way of the gateway process
        for caller in callers:
            await_reached(caller, "web")
            caller("held = call('web', 80); repeats(held)")
        wait_until(lambda: edge.g1.services("web")[0]["gateways"][0]["addresses"], edge.g1.describe)
        with edge.connect(8080, kind=socket.SOCK_STREAM) as outside:
            outside.settimeout(DEADLINE)
            outside.send(b"?")
            assert outside.recv(1) == b"?"
            for step in ("init", "enforce") if is_converted else ():
                edge.g1.cli("trust", step)
            assert edge.g1.cli("trust", "-o", "json")["clear_connections"] == (3 if is_converted else 0)
            edge.a.namespace.drop(f"tcp dport {using.TUNNEL_PORT}")  # it does not cooperate
            edge.g1.cli("members", "remove", edge.a.ask("status")["cluster"]["name"])
            for caller in callers:
                assert caller("outcome_of(lambda: held.recv(1).decode())") in ("", "ECONNRESET")
            with pytest.raises(ConnectionResetError):
                outside.recv(1)
        for actor in (web, *callers):
            actor.close()


def test_a_removed_gateway_loses_its_clients_but_stays_one_itself(appswitch_command, udp_on):
    using.need_wireguard()
    with closing(Edge(appswitch_command)) as edge, ExitStack() as stack:
        edge.begin(g1=(*GATEWAY, *LEAN), a=LEAN)
        web = client(udp_on, edge.a, "web", options=exposed(8080))
        direct = server(udp_on, edge.a, "direct", options=["--expose", "8081:80"])
        web("l = listen(80)")
        wait_until(lambda: (rows := edge.g1.services("web")) and rows[0]["gateways"][0]["addresses"], edge.g1.describe)
        stack.enter_context(edge.connect(8080, kind=socket.SOCK_STREAM))
        web("held = take(l)[0]")
        guest = stack.enter_context(edge.g1.namespace.call(lambda: socket.create_connection((edge.a.address, 8081))))
        for step in ("init", "enforce"):
            edge.a.cli("trust", step)
        assert edge.a.cli("trust", "-o", "json")["clear_connections"] == 1
        edge.g1.namespace.drop(f"tcp dport {using.TUNNEL_PORT}")
        edge.a.cli("members", "remove", edge.g1.ask("status")["cluster"]["name"])
        assert web("outcome_of(lambda: held.recv(1))") == "ECONNRESET"
        guest.send(b"?")
        assert guest.recv(1) == b"?"
        for actor in (web, direct):
            actor.close()


def test_a_member_that_was_down_resets_connections_when_it_is_back(hosts, udp_on):
    using.need_wireguard()
    admin, two, gone = lab = hosts(3)
    admin.up("--node-interface", "eth0", "--node-name", "h1", *LEAN)
    for host in (two, gone):
        using.join(host, admin.token())
    lab.await_members()
    server(udp_on, two, "web")
    caller = client(udp_on, gone)
    await_reached(caller, "web")
    caller("held = call('web', 80); repeats(held)")
    for step in ("init", "enforce"):
        admin.cli("trust", step)
    for host in (two, gone):
        host.cli("down", "--force")
    assert "h2 has not confirmed" in refusal(admin, "members", "remove", "h3", status=3)
    two.up()
    assert caller("outcome_of(lambda: held.recv(1))") == "ECONNRESET"


def test_a_removed_admin_decides_nothing_and_must_leave(hosts):
    admin, gone = lab = hosts(2)
    using.secure(lab)
    admin.cli("trust", "export", backup := str(admin.base / "authority.pem"))
    gone.cli("trust", "import", backup)
    wait_until(lambda: admin.cli("trust", "-o", "json")["hosts"][1]["admin"], admin.describe)
    admin.cli("members", "remove", "h2", "--force")
    wait_until(lambda: "was removed" in str(gone.ask("status")["problems"]), gone.describe)
    assert "if they return" not in apply(admin, "default = 'allow'\n").stdout
    assert "only an admin host" in apply(gone, "default = 'deny'\n", status=1).stderr
    token = admin.token()
    for words in (("join", token), ("up", "--join", token), ("key", "add")):
        assert "was removed" in refusal(gone, *words)
    gone.cli("leave")
    assert not gone.ask("status")["problems"]
    gone.cli("join", token, "--node-name", "h2")
    lab.await_members()
    assert [row["host"] for row in gone.cli("policy", "history", "-o", "json")] == ["h1"]
