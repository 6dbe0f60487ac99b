"""The kernel generator while the switch's processes die, its version changes, or its maps are full."""

import os
import signal

import pytest

from support.program import wait_until
from support.upgrading import install, up
from system.kernel.using import await_flow, group_of

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]


def everything_works(server, kernel_client, other_client):
    for client in (kernel_client, other_client):
        assert client("outcome('web', 80)") == "hello"
    assert kernel_client("outcome('plain', 80)") == "plain"
    server("new = listen(81, reuse=SO_REUSEADDR)")
    kernel_client("call('web', 81).close()")
    server("new.close()")


@pytest.mark.extended
def test_programs_survive_the_switchs_processes(hosts, kernel_on, udp_on):
    [host] = hosts(1)
    host.up("--workers", "1")
    server, client, other = kernel_on(host, "web"), kernel_on(host), udp_on(host, "plain")
    server("greet(listen(80), 'hello'); Accepting(listen(7, backlog=128))")
    other("greet(listen(80), 'plain')")
    client("calls = Calling('web', 7)")
    for role in ("worker-0", "compiler", "supervisor"):
        os.kill(before := host.role(role), signal.SIGKILL)
        wait_until(lambda: host.role(role) not in (0, before), lambda: "a successor")  # noqa: B023
        everything_works(server, client, other)
    host.cli("up", "--upgrade")
    assert client("list(calls.stop())") == ["heard"]
    everything_works(server, client, other)

    address = client("gethostbyname('web')")
    client(f"held = call('{address}', 7)")
    host.cli("down", "--force")
    assert client(f"outcome('{address}', 80, AF_INET)") == "ECONNREFUSED"
    assert client("held.send(b'on') and held.recv(9).decode()") == "on"
    assert "adopted programs of an earlier switch (3)" in host.cli("up", "--workers", "1")
    everything_works(server, client, other)

    groups = [group_of(actor.pid) for actor in (server, client)]
    server.close()
    client.close()
    wait_until(lambda: not host.role("compiler") and not any(map(os.path.exists, groups)), lambda: "the clean-up")


def test_adopted_programs_connect_as_soon_as_up_returns(hosts, kernel_on):
    [host] = hosts(1)
    host.up("--workers", "1")
    server, client = kernel_on(host, "web"), kernel_on(host)
    server("greet(listen(80), 'hello')")
    address = client("gethostbyname('web')")  # a lookup after `up` would give the switch time
    for _ in range(3):
        host.cli("down", "--force")
        host.cli("up", "--workers", "1")
        assert client(f"outcome('{address}', 80, AF_INET)") == "hello"


def test_up_fails_while_adopted_programs_cannot_connect(hosts, kernel_on, public):
    [host] = hosts(1)
    fault = public / "compiler-fails"
    fault.touch()
    patch = f"import os\nif os.path.exists({str(fault)!r}): os._exit(3)"
    place = install(public / "failing-compiler", "96", **{"../features/kernel/compiler/compiler": patch})
    host.up("--workers", "1")
    server, client = kernel_on(host, "web"), kernel_on(host)
    server("greet(listen(80), 'hello')")
    address = client("gethostbyname('web')")
    connect = f"outcome('{address}', 80, AF_INET)"
    host.cli("down", "--force")

    command = up(host, place, "--workers", "1")
    assert (command.returncode, command.output()) == (1, "")
    assert "adopted programs with --generator kernel cannot connect; the compiler keeps exiting" in command.errors()
    assert client(connect) == "ECONNREFUSED"

    fault.unlink()
    wait_until(lambda: client(connect) == "hello", lambda: "a compiler that works")


def test_a_full_map_and_a_dead_switch_fail_closed(hosts, kernel_on, public):
    host, outside = hosts(2)
    place = install(
        public / "small-maps", "96", **{"../features/kernel/layout": "ROUTES = ROUTES._replace(max_entries=30)"}
    )
    host.namespace.ip("route add default via 10.77.0.2")
    host.up("--workers", "1")
    assert up(host, place).returncode == 0
    server, client = kernel_on(host, "web", ip="10.9.0.1"), kernel_on(host)
    server("greet(listen(80), 'hello')")
    tries = f"[outcome(*each, AF_INET) for each in (('10.9.0.1', 80), ('{outside.address}', 1))]"
    assert client(tries) == ["hello", "ECONNREFUSED"]
    server("many = [listen(port) for port in range(100, 120)]")
    assert client(tries) == ["ENOBUFS", "ENOBUFS"]
    await_flow(host, verdict="failed", rule="the program's routes do not fit into the kernel's map")
    server("[each.close() for each in many]")
    wait_until(lambda: client(tries)[0] == "hello", lambda: "room in the map")

    group = group_of(client.pid)
    host.kill()
    wait_until(lambda: client(tries)[0] == "ECONNREFUSED", lambda: "the end of the lease")
    host.revive()
    assert "run without network (2)" in host.cli("up")
    assert {row["pid"] for row in host.ask("ps") if row["problem"]} == {server.pid, client.pid}
    for actor in (server, client):
        directory = group_of(actor.pid)
        actor.close()
        directory.rmdir()
    assert not group.exists()
