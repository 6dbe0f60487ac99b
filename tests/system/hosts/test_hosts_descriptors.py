"""Each process of a switch runs out of descriptors for a while. Closing a host checks its log for tracebacks."""

import os
import resource
import signal
import socket

import pytest

from support.program import DEADLINE, wait_until
from support.shortage import without_descriptors
from system.gateway.edge import SERVE
from system.kernel.using import KERNEL, need_hooks
from system.service.acting import source

pytestmark = [
    pytest.mark.extended,
    pytest.mark.not_in("user", reason="root needs CAP_SYS_RESOURCE to lower the limits of a user's processes"),
]


@pytest.fixture
def host(hosts):
    [made] = hosts(1)
    made.up("--workers", "1")
    return made


TUNNEL_STAYS = "the tunnel's address does not change, so only the router has work"


def shortage(host, role):
    return without_descriptors(wait_until(lambda: host.role(role), host.describe))


def await_log(host, text):
    wait_until(lambda: text in host.describe(), lambda: f"{text!r} in {host.describe()}")


def problem_kinds(host):
    return [problem["kind"] for problem in host.ask("status")["health"]["problems"]]


def await_greeting(client, name, port=80):
    ask = f"outcome_of(lambda: hear({name!r}, {port}))"
    wait_until(lambda: client(ask) == "hello", lambda: client(ask))


def test_the_relay_gets_a_program_that_it_has_missed(host, actor_on):
    actor_on(host, "db")("greet(listen(80), 'hello')")
    with shortage(host, "relay"):
        client = actor_on(host)
        client("pass")
        assert problem_kinds(host) == ["descriptors"]
    await_greeting(client, "db")
    assert problem_kinds(host) == []


def test_a_worker_gets_a_program_that_it_has_missed(host, actor_on):
    actor_on(host, "db", options=["--expose=8080:80"])("greet(listen(80), 'hello')")
    with shortage(host, "worker-0"):
        late = host.run(["true"])
        await_log(host, "out of file descriptors")
    assert late.wait() == 0, late
    await_greeting(actor_on(host), "db")
    assert "killing worker-0" not in host.describe()


def test_a_worker_whose_limit_was_lowered_serves_new_listeners(host, actor_on):
    db = actor_on(host, "db")
    db("pass")
    resource.prlimit(host.role("worker-0"), resource.RLIMIT_NOFILE, (256, 256))
    db("greet(listen(80), 'hello')")
    await_greeting(db, "db")
    assert problem_kinds(host) == []


def test_the_keeper_never_keeps_a_program_without_its_descriptors(host, actor_on):
    with shortage(host, "keeper"):
        actor_on(host, "db")("greet(listen(80), 'hello')")
        wait_until(lambda: host.role("keeper"), host.describe)
    os.kill(host.role("supervisor"), signal.SIGKILL)
    await_log(host, "the switch has resumed")
    await_greeting(actor_on(host), "db")


def test_the_keeper_starts_a_supervisor_once_it_can(host, actor_on):
    actor_on(host, "db")("greet(listen(80), 'hello')")
    supervisor = host.role("supervisor")
    with shortage(host, "keeper"):
        os.kill(supervisor, signal.SIGKILL)
        await_log(host, "the supervisor cannot be started")
    await_greeting(actor_on(host), "db")


def test_the_supervisor_deletes_rows_later_and_names_what_it_could_not_store(host, actor_on):
    leaving = actor_on(host, "leaving")
    leaving(source("kept_sockets") + "sock = udp_at(80)")
    db = actor_on(host, "db")
    db("pass")
    host.wait_service("leaving")
    with shortage(host, "supervisor"):
        db("greet(listen(80), 'hello')")
        leaving.close()
        await_log(host, "cannot be removed yet")
    wait_until(lambda: not host.services("leaving"), host.describe)
    [warning] = host.ask("status")["warnings"]
    assert warning.startswith("db (program ")
    host.cli("up", "--upgrade")
    await_greeting(actor_on(host), "db")


def test_the_api_answers_a_client_that_has_waited(host):
    def request():
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(DEADLINE)
            sock.connect(str(host.run_dir / "api.sock"))
            sock.sendall(b"GET /v1/status HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return sock.makefile("rb")

    with request() as response:
        assert b" 200 " in response.readline()
    with shortage(host, "api"):
        waiting = request()
        assert problem_kinds(host) == ["descriptors"]
    with waiting:
        assert b" 200 " in waiting.readline()


def test_connections_wait_for_the_gateway_process(host, actor_on):
    need_hooks()
    actor_on(host, "db", options=[*KERNEL, "--expose=8080:80"])("greet(listen(80), 'hello')")
    client = actor_on(host)
    await_greeting(client, host.ipv4, 8080)
    assert client(f"outcome({host.ipv4!r}, 8080)") == "hello"  # the process starts on demand
    with shortage(host, "gateway"):
        client.begin(f"outcome({host.ipv4!r}, 8080)")
        await_log(host, "open files")
    assert client.end() == "hello"


def test_the_compiler_learns_of_a_listener(host, actor_on):
    need_hooks()
    db = actor_on(host, "db", options=KERNEL)
    client = actor_on(host, options=KERNEL)
    db("pass")
    client("pass")
    with shortage(host, "compiler"):
        db("greet(listen(80), 'hello')")
    await_greeting(client, "db")
    wait_until(lambda: not problem_kinds(host), host.describe)


def test_a_gateway_opens_a_port_that_its_router_has_learned_of(hosts, actor_on):
    one, two = lab = hosts(2)
    lab.up("--gateway", "eth0")
    with shortage(two, "router"):
        actor_on(one, "db", options=["--expose=8080:80", "--at=gateways"])("greet(listen(80), 'hello')")
        two.wait_service("db")
    await_greeting(actor_on(one), two.ipv4, 8080)


@pytest.mark.parametrize(
    ("role", "options"),
    [
        ("router", ()),
        ("router", ("--secure",)),
        *(
            pytest.param(role, (), marks=[pytest.mark.extended, pytest.mark.not_in("secure", reason=TUNNEL_STAYS)])
            for role in ("worker-0", "relay", "gateway", "supervisor")
        ),
    ],
)
@pytest.mark.not_in("ipv6", reason="changes IPv4 addresses")
def test_a_host_follows_a_change_of_its_address_afterwards(hosts, actor_on, role, options):
    one, two = hosts(2)
    one.up("--node-interface", "eth0", *options)
    two.up("--join", one.token(), "--node-interface", "eth0", "--workers", "1", "--gateway", "eth0")
    actor_on(two, "db", options=["--expose=8080:80/udp", "--at=gateways"])(
        f"{SERVE}\nserve(80); greet(listen(81), 'hello')"
    )
    one.wait_service("db", count=3)
    with shortage(two, role):
        two.namespace.ip_batch(f"address delete {two.address}/24 dev eth0", "address add 10.77.0.22/24 dev eth0")
        await_log(two, "this host is at 10.77.0.22" if role == "supervisor" else "open files")
    # As on a plain network, a connect to the old address would wait until it times out.
    wait_until(lambda: not any(f"{two.address}:" in row["address"] for row in one.services()), two.describe)
    client = actor_on(one)
    await_greeting(client, "db", 81)
    client(source("kept_sockets"))
    wait_until(
        lambda: client("is_answered(udp_to('db', 80)) and is_answered(udp_to('10.77.0.22', 8080))"), two.describe
    )
    wait_until(lambda: not problem_kinds(two), two.describe)
