"""`appswitch forward --name` and parts with `outside` name a server that is not under AppSwitch."""

import re
import select

import pytest

from support import needs
from support.modes import MODES, ORDINARY
from system.forward.machine import await_state, connect, listen

pytestmark = pytest.mark.slow

OLD, NEW = "192.0.2.1", "192.0.2.2"


@pytest.fixture
def host(internet):
    for address in (OLD, NEW):
        internet.add_address(address)
    internet.records["pg.corp.test"] = [OLD]
    return internet[0]


def assert_reaches(client, name, port, listener):
    """Assert that a program's connection arrives at the listener. Probes send nothing, and are skipped."""
    client(f"sock = call({name!r}, {port}); sock.sendall(b'x')")
    while True:
        with listener.accept()[0] as sock:
            if sock.recv(1):
                break
    client("sock.close()")


@pytest.mark.extended
def test_its_health_and_its_address_follow_the_target(internet, host, forward, actor_on):
    forward(host, "--name=db", "pg.corp.test:5432", "--egress-allow=pg.corp.test:5432", "--health-interval=1h")
    assert "pg.corp.test:5432: connection refused" in await_state(host, "db", "unhealthy")["state_reason"]
    client = actor_on(host)
    with listen(internet.outside, OLD, 5432) as old, listen(internet.outside, NEW, 5432) as new:
        await_state(host, "db", "up")
        assert_reaches(client, "db", 5432, old)
        internet.records["pg.corp.test"] = [NEW]
        assert_reaches(client, "db", 5432, new)
        host.cli("up", "--upgrade")
        host.restart()
        await_state(host, "db", "up")
    assert client("outcome('db', 5432)") == "ECONNRESET"
    await_state(host, "db", "unhealthy")


@pytest.mark.extended
def test_a_working_target_is_probed_only_on_request(internet, host, forward):
    with listen(internet.outside, OLD, 3306) as quiet, listen(internet.outside, OLD, 3307) as probed:
        forward(host, "--name=quiet", f"{OLD}:3306", "--health-interval=0.1")
        quiet.accept()[0].close()  # the one connection at its start
        forward(host, "--name=probed", f"{OLD}:3307", "--health=tcp", "--health-interval=0.1")
        for _ in range(15):
            probed.accept()[0].close()
        assert not select.select([quiet], [], [], 0)[0]
    await_state(host, "probed", "unhealthy")


def test_port_53_leads_to_the_target_and_not_to_the_switch(internet, host, forward, actor_on):
    with listen(internet.outside, OLD, 53) as listener:
        forward(host, "--name=zones", f"5353:{OLD}:53")
        assert_reaches(actor_on(host), "zones", 5353, listener)


def test_a_silent_address_of_the_target_is_skipped(internet, host, forward, actor_on):
    internet.records["two.corp.test"] = [OLD, NEW]
    internet.outside.drop(f"ip daddr {OLD} tcp dport 7002")
    with listen(internet.outside, NEW, 7002) as listener:
        forward(host, "--name=two", "two.corp.test:7002")
        assert_reaches(actor_on(host), "two", 7002, listener)


@pytest.mark.extended
def test_localhost_is_the_machines_even_beside_a_program_of_its_name(hosts, forward, actor_on):
    first, second = cluster = hosts(2, mode=MODES[2])
    cluster.up()
    actor_on(second, "api")("greet(listen(8000), 'program')")
    first.wait_service("api")
    with listen(first.namespace, "127.0.0.1", 8000) as listener:
        forward(first, "--name=api", "localhost:8000")
        cluster.await_same_tables(lambda rows: len(rows) == 2)
        second.cli("drain", "--host", ".")
        assert_reaches(actor_on(second), "api", 8000, listener)


@pytest.fixture
def app(host):
    """Runs `appswitch app` in a folder with this app.toml."""
    folder = host.work / "shop"
    folder.mkdir(exist_ok=True)
    ORDINARY.give(folder)

    def run(*words, toml=None, status=0):
        if toml is not None:
            (folder / "app.toml").write_text(toml)
        return host.control("app", *words, user=ORDINARY, cwd=folder, status=status)

    yield run
    run("down")


PRIVATE_PART = """
strict = true
ip = "10.8.8.8"
[web]
run = "{python} -m http.server -b 127.0.0.1 8001"
ready = 8001
tag = "group=a"
"""
APPLICATION = """
strict = true
egress-allow = ["{allowed}"]
[env]
DB_HOST = "pg.corp.test"
[db]
outside = "5432:${{DB_HOST}}:${{DB_PORT:-6432}}"
[migrate]
once = "echo through | busybox nc localhost 5432"
needs = ["db"]
[stranger]
once = "! busybox nc localhost 5432"
needs = ["migrate"]
"""


@pytest.mark.extended
def test_a_part_that_listens_only_on_localhost_is_reached(host, app, forward, python):
    app("up", "-d", toml=PRIVATE_PART.format(python=python))
    assert "did you mean 'shop/web'?" in forward(host, "web:8001", fails=True).errors()
    forward(host, "shop/web:8001", "8002:shop:8001")
    for port in (8001, 8002):
        with connect(host, port) as client:
            client.sendall(b"GET / HTTP/1.0\r\n\r\n")
            assert client.recv(12) == b"HTTP/1.0 200"
        app("down")
        app("up", "-d")


@pytest.mark.security
def test_an_outside_part_obeys_needs_strict_and_a_sandboxs_list(internet, host, app):
    needs.sandboxes()
    internet.serve(OLD, 6432)
    app("up", "-d", "--sandbox", toml=APPLICATION.format(allowed="pg.corp.test:6432"))
    assert "through" in app("logs", "migrate").stdout
    assert "Permission denied" in app("logs", "stranger").stdout
    app("down")
    app("up", "-d", "--accept-changes", "--timeout=1", toml=APPLICATION.format(allowed="pg.corp.test:1"), status=1)
    assert "is denied" in await_state(host, "shop", "unhealthy")["state_reason"]
    assert re.search("migrate +waiting", app("ps", status=None).stdout)
