"""Owners on several hosts."""

import os
import signal
import socket
from contextlib import closing

import pytest

from appswitch.model.cluster.gateway import NO_EGRESS_GATEWAY
from appswitch.table import compiled
from appswitch.table.store import Table
from support.policies import ALLOWED, SERVE, apply, enforce, outcome, owner
from support.program import wait_until
from support.released import Versions, use
from system.kernel.conftest import kernel_on
from system.kernel.using import await_transport, transport

pytestmark = [pytest.mark.slow, pytest.mark.not_in("owners", reason="has owners of its own")]

__all__ = ["kernel_on"]
GATEWAY = "--gateway", "eth0", "--egress-gateway"


def problems(host):
    return " ".join(host.ask("status")["problems"])


def gateways(host):
    return [row["name"] for row in host.members() if row["gateway"]]


@pytest.mark.not_in("secure", "owners", reason="applies its own owners, and an empty policy")
def test_a_host_that_ignores_owners_gains_nothing(hosts, udp_on, appswitch_command, public):
    new, old = hosts(2)
    (folder := public / "ignoring-owners").mkdir(exist_ok=True)
    versions = Versions(appswitch_command, folder)
    with (folder / "released/src/appswitch/table/policy.py").open("a") as module:
        module.write("\nPolicyTable._read_entries = lambda self, txn: NO_OWNERS\n")
    use(old, versions.released)
    new.up("--node-interface", "eth0", "--node-name", "new", "--workers", "1")
    text = owner("name = 'db*'\ntag = 'tier=db'\ngateway = true", "host = 'new'")
    apply(new, text)
    old.up("--join", new.token(), "--node-name", "old", "--workers", "1", *GATEWAY)
    squatter, guest = udp_on(old, "db1", ip="10.9.0.1"), udp_on(old, "guest")
    squatter(SERVE)
    guest(SERVE)
    new.wait_service("guest", count=2)
    assert (new.services("db1"), gateways(new)) == ([], [])

    db = udp_on(new, "db1", ip="10.9.0.2")
    db(SERVE)
    assert db("gethostbyname('db1')") == "10.9.0.2"
    old.wait_service("10.9.0.2", count=2)
    assert outcome(guest, "10.9.0.2") == ALLOWED
    assert not set(outcome(squatter, "10.9.0.2")) & set(ALLOWED)
    last = new.ask("denials")[-1]
    assert "on host old may not claim the name 'db1', which line 1 of policy 1" in last["rule"]

    apply(new, "default = 'group'")
    wait_until(lambda: (len(new.services("10.9.0.1")), gateways(new)) == (2, ["old"]), lambda: "the rows to return")

    apply(old, text)
    wait_until(lambda: not (new.services("10.9.0.1") or gateways(new)), lambda: "the rows to go")
    use(old, versions.today)
    old.control("up", "--upgrade", status=0)
    wait_until(lambda: "reserves for others: db1" in problems(old), lambda: problems(old))
    assert "this gateway is not used, because host old may not be a gateway" in old.control("up", status=0).stderr
    assert "this gateway is not used" in problems(old)


def test_a_gateway_that_is_not_entitled_stops_serving(hosts, udp_on):
    edge, outside = hosts(2)
    edge.up("--node-interface", "eth0", "--node-name", "edge", "--workers", "1", *GATEWAY)
    shop = udp_on(edge, "shop", options=["--expose", "8080:80", "--at", "gateways", "--egress", "gateway"])
    shop("l = listen(80, backlog=512)")

    def serves():
        with outside.namespace.call(socket.socket) as sock:
            is_open = sock.connect_ex((edge.ipv4, 8080)) == 0
        return is_open, shop(f"outcome_of(lambda: call('{outside.ipv4}', 443).close())")

    with outside.namespace.call(lambda: socket.create_server((outside.ipv4, 443), backlog=512)):
        wait_until(lambda: serves() == (True, None), lambda: str(serves()))
        assert "A gateway loses its claim" in apply(edge, owner("gateway = true", "host = 'other'")).stdout
        wait_until(lambda: serves() == (False, "EACCES"), lambda: str(serves()))
        assert edge.ask("denials")[-1]["rule"] == NO_EGRESS_GATEWAY
        with closing(Table(str(edge.run_dir / "table"))) as table:
            enforce(table, owner("gateway = true", "host = 'edge'"))
            wait_until(lambda: serves() == (True, None), lambda: str(serves()))
            enforce(table, owner("name = 'shop'", "host = 'other'"))
            wait_until(lambda: serves() == (False, "EACCES"), lambda: str(serves()))


@pytest.mark.not_in("user", reason="the kernel generator needs root")
@pytest.mark.not_in("ipv6", reason="the kernel generator's direct path needs IPv4")
def test_kernel_programs_cross_hosts_only_with_a_header(hosts, kernel_on):
    one, two = lab = hosts(2)
    lab.up("--workers", "1")
    server, client = kernel_on(two, "web"), kernel_on(one, "db")
    server("greet(listen(80), 'hello')")
    one.wait_service("web")
    await_transport(one, client, "web", "kernel")
    ask = "outcome_of(lambda: read_all(call('web', 80)))"

    # Only the server's host has owners, and the client's host does not hear that the direct path is closed.
    router = two.role("router")
    with closing(Table(str(two.run_dir / "table"))) as table:
        os.kill(router, signal.SIGSTOP)
        try:
            enforce(table, owner("name = 'db'", "user = 'postgres'"))
            compiled.wait(table.directory, table.version())
            assert client(ask) != "hello"
        finally:
            os.kill(router, signal.SIGCONT)
        wait_until(lambda: client(ask) != "hello" and two.ask("denials"), lambda: "a denial by the server's host")
        assert "may not claim the name 'db'" in two.ask("denials")[-1]["rule"]
        enforce(table, owner("name = 'db'", "user = 'root'"))
        assert not [record for record in table.records.of_kind(compiled.GATES) if not record.host]
        await_transport(one, client, "web", "fallback")
        enforce(table, "")
    await_transport(one, client, "web", "kernel")
    with closing(Table(str(one.run_dir / "table"))) as table:
        enforce(table, owner("name = 'db'", "user = 'root'"))
        compiled.wait(table.directory, table.version())
    assert transport(one, client, "web") == "fallback"
