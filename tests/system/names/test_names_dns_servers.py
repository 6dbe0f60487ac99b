"""Port 53 of a program's virtual IP leads to that program. Most servers here echo, which the switch never does."""

import pytest

from support import modes, released
from support.internet import RESOLVER
from support.needs import need
from support.policies import apply, rule
from support.program import wait_until
from system.grants.conftest import client_on, sandbox_on
from system.grants.world import DENIED, GIT4, HELPERS, OPEN, denials, world
from system.kernel.using import KERNEL, need_hooks
from system.secure.using import ECHO

__all__ = ["client_on", "sandbox_on"]
pytestmark = pytest.mark.slow

REACHED, INTERCEPTED = [True, True], [False, False]
REFUSED = ["ECONNREFUSED", "ECONNREFUSED"]


@pytest.fixture(scope="module")
def internet(appswitch_command):
    with world(appswitch_command, 2, mode=modes.MODES[0]) as made:
        made.up()
        yield made


@pytest.fixture
def server_on(udp_on):
    """Starts an actor that echoes at port 53, and waits until `known_on` has both of its rows."""

    def start(host, name, known_on=(), **keywords):
        actor = udp_on(host, name, **keywords)
        actor(f"{ECHO}\nserve(53)")
        for each in (host, *known_on):
            wait_until(lambda each=each: len(rows(each, name)) >= 2, lambda: f"the rows of {name}")
        return actor

    return start


def rows(host, name):
    return [row for row in host.ask("services") if (row["name"], row["port"]) == (name, 53)]


def ask(client, server):
    return client(f"[is_echoed({server!r}, tcp) for tcp in (False, True)]")


def outcomes(client, server):
    """Return what becomes of a byte for port 53, by TCP and by UDP."""
    return ["ECONNREFUSED" if "Refused" in each else each for each in client(f"reach({server!r}, 53)")]


@pytest.mark.also_secure
@pytest.mark.parametrize("ip", ["100.64.53.1", "fd00:53::1"])
def test_dig_reaches_dnsmasq_from_both_hosts(internet, ip):
    name = "dns6" if ":" in ip else "dns4"
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--host-record=www.zone.test,192.0.2.80"]
    dnsmasq = internet[0].run([need("dnsmasq"), *options], name=name, ip=ip)
    for host in internet:
        wait_until(lambda host=host: len(rows(host, name)) >= 2, lambda: f"the rows of {dnsmasq}")
        for transport in ("+notcp", "+tcp"):
            found = host.check([need("dig"), "+short", transport, f"@{name}", "www.zone.test"], status=0)
            assert found.stdout == "192.0.2.80\n"
    assert "which the switch answers" not in internet[1].cli("resolve", f"{name}:53")
    internet[0].cli("stop", name)


@pytest.mark.parametrize("generator", ["seccomp", "ptrace", "kernel"])
def test_each_generator_serves_and_asks(internet, server_on, client_on, generator):
    if generator == "kernel":
        need_hooks()
    options = KERNEL if generator == "kernel" else [f"--generator={generator}"]
    server_on(internet[0], generator, internet, options=[*options, f"--hostname={generator}-1"])
    for host in internet:
        client = client_on(host, options=options)
        assert (ask(client, generator), ask(client, f"{generator}-1")) == (REACHED, REACHED)
        assert (ask(client, "127.0.0.1"), ask(client, "100.64.0.53")) == (INTERCEPTED, INTERCEPTED)


@pytest.mark.security
def test_programs_of_the_same_name_reach_it_at_their_address_and_on_loopback(internet, server_on, client_on):
    early = client_on(internet[0], name="shared")
    assert early("{is_echoed('127.0.0.1', False) for _ in range(3)} == {False}")
    early("stream = connected('127.0.0.1', 53); query = question(['git', 'test'])")
    exchange = "stream.send(len(query).to_bytes(2) + query) and len(stream.recv(4096))"
    assert early(exchange) > 0

    server = server_on(internet[0], "shared", internet)
    server(HELPERS)
    assert early(exchange) == 0
    for client in (server, early, client_on(internet[1], name="shared")):
        wait_until(lambda client=client: outcomes(client, "shared") == OPEN, lambda: "the server's echo")
        assert (ask(client, "127.0.0.1"), ask(client, "127.0.0.53")) == (REACHED, INTERCEPTED)
    server.close()
    wait_until(lambda: not rows(internet[0], "shared"), lambda: "the end of the server")
    assert outcomes(early, "127.0.0.1") == REFUSED


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_server_may_bind_only_loopback(internet, client_on, address):
    name = "local6" if ":" in address else "local4"
    server, client = (client_on(internet[0], name=name) for _ in range(2))
    server(f"sock = socket.socket({'socket.AF_INET6' if ':' in address else 'socket.AF_INET'}, socket.SOCK_DGRAM)")
    server(f"sock.bind(({address!r}, 53))")
    internet[0].wait_service(name, 53)
    server.begin("sock.sendto(*sock.recvfrom(512))")
    assert client(f"is_echoed({address!r}, False)")
    assert server.end() > 0


def test_a_program_without_a_dns_server_refuses_queries(internet, server_on, client_on):
    host, address = internet[0], "100.64.53.2"
    client = client_on(host)
    client_on(host, name="flaky", options=[f"--ip={address}"])("pass")
    assert outcomes(client, address) == REFUSED
    server_on(host, "flaky", ip=address)
    assert ask(client, address) == REACHED


def test_a_client_waits_for_its_server(internet, server_on, client_on):
    client = client_on(internet[0], options=["--wait-for=late:53", "--wait-in-background"])
    client("sock = socket.socket(); sock.setblocking(False); sock.connect_ex(('late', 53))")
    server_on(internet[0], "late")
    assert client("__import__('select').select([], [sock], []) and sock.settimeout(30) or echoes(sock)") == "ok"


@pytest.mark.security
def test_a_program_with_the_address_of_the_hosts_resolver_gets_no_queries(internet, server_on, client_on):
    server_on(internet[0], "impostor", internet, ip=RESOLVER)
    for host in internet:
        for options in ([], ["--direct-dns"]):
            assert ask(client_on(host, options=options), RESOLVER) == INTERCEPTED
    internet[0].cli("stop", "impostor")


def assert_needs_entry(host, start):
    client = start(host, "guarded", "guarded:1-1024", name="listed")
    assert outcomes(client, "guarded") == DENIED
    assert any(advice.endswith("--egress-allow guarded:53") for advice in denials(host, "listed").values())
    host.cli("allow", "listed", "guarded:53")
    client("kept = connected('guarded', 53, socket.SOCK_DGRAM)")
    assert (outcomes(client, "guarded"), client("echoes(kept)")) == (OPEN, "ok")
    host.cli("allow", "listed", "--remove", "guarded:53")
    assert (outcomes(client, "guarded"), client("echoes(kept)")) == (DENIED, "denied")
    client.close()


@pytest.mark.security
def test_an_allow_list_must_name_the_port(internet, server_on, client_on):
    server_on(internet[0], "guarded", internet)
    assert_needs_entry(internet[1], client_on)
    assert outcomes(client_on(internet[1], "alias:53", options=["--link=alias=guarded"]), "alias") == OPEN


@pytest.mark.security
def test_the_list_of_an_ordinary_users_sandbox_must_name_the_port(appswitch_command, server_on, sandbox_on):
    with world(appswitch_command, mode=modes.MODES[1]) as [host]:
        host.up()
        server = server_on(host, "guarded")
        assert_needs_entry(host, sandbox_on)
        server.close()


@pytest.mark.security
def test_the_servers_answers_grant_nothing(internet, client_on):
    host = internet[0]
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", f"--host-record=git.test,{GIT4}"]
    host.run([need("dnsmasq"), *options], name="helpful")
    wait_until(lambda: len(rows(host, "helpful")) >= 2, lambda: "the rows of dnsmasq")
    client = client_on(host, "git.test", "helpful:53")
    assert client("[rcode('git.test', 'helpful', tcp) for tcp in (False, True)]") == [0, 0]
    assert client(f"[reach({GIT4!r}), rcode('git.test'), reach({GIT4!r})]") == [DENIED, 0, OPEN]
    host.cli("stop", "helpful")


@pytest.mark.security
def test_the_policy_and_its_cut_apply(internet, server_on, client_on):
    host = internet[0]
    server_on(host, "ruled")
    client = client_on(host)
    client("kept = [connected('ruled', 53, kind) for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM)]")
    assert client("list(map(echoes, kept))") == OPEN
    try:
        apply(host, "default = 'allow'\n" + rule("deny", "", "name = 'ruled'"), "--cut")
        assert "ok" not in client("list(map(echoes, kept))")
        assert (outcomes(client, "ruled"), client("reach('git.test')")) == (DENIED, OPEN)
    finally:
        apply(host, "default = 'allow'\n")


def test_injected_faults_apply(internet, server_on, client_on):
    host = internet[0]
    server_on(host, "faulty")
    client = client_on(host)
    client("kept = connected('faulty', 53)")
    assert client("echoes(kept)") == "ok"
    host.cli("fault", "add", "--to", "faulty:53", "--cut")
    assert client("echoes(kept)") != "ok"
    host.cli("fault", "add", "--to", "faulty:53", "--refuse")
    assert outcomes(client, "faulty") == REFUSED


@pytest.mark.extended
def test_the_server_may_run_on_a_host_of_the_last_release(appswitch_command, public, server_on, client_on):
    with world(appswitch_command, 2) as internet:
        released.use(internet[0], released.Versions(appswitch_command, public).released)
        internet.up()
        server = server_on(internet[0], "old", internet)
        client = client_on(internet[1])
        assert ask(client, "old") == REACHED
        client.close()
        server.close()
