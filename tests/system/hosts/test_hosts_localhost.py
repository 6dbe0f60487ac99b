"""An application's TCP ports are the same on all of its hosts: at localhost, at its name, and at the hosts' names."""

import os
import signal
import socket
from contextlib import closing

import pytest

from support.hosts import GOSSIP
from support.policies import apply, owner
from support.program import wait_until
from system.hosts.clusters import await_value, cluster
from system.kernel.conftest import kernel_on, udp_on

pytestmark = pytest.mark.slow

__all__ = ["kernel_on", "udp_on"]


def spread(actor_on, lab, name, **keywords):
    """Start a server on the first host, and a client of the same name on the second."""
    server = actor_on(lab[0], name)
    server("greet(listen(80), 'known')")
    lab[1].wait_service(name, 80)
    return server, actor_on(lab[1], name, **keywords)


def connect_before_the_row(host, server, listen, client, connect):
    """Return the result of a connect that starts while its host cannot hear of the new listener."""
    client("None")
    asked = host.counters()["udp_asked"]
    host.namespace.drop(*GOSSIP)
    try:
        server(listen)
        client.begin(connect)
        wait_until(lambda: host.counters()["udp_asked"] > asked or not client.still_busy(0), host.describe)
    finally:
        host.namespace.pass_all()
    server("listen(0).close()")  # the next update reveals the gap
    return client.end()


def native_server(host, address, port):
    listener = host.namespace.call(lambda: socket.create_server((address, port)))
    listener.settimeout(60)
    return closing(listener)


@pytest.mark.parametrize(
    ("bound", "target"),
    [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("127.0.0.2", "127.0.0.2"), ("0.0.0.0", "name"), ("0.0.0.0", "host")],
)
def test_a_port_is_reached_as_soon_as_it_listens(pair, actor_on, bound, target):
    name = "new-" + "".join(filter(str.isalnum, target))
    server, client = spread(actor_on, pair, name)
    target = {"name": name, "host": pair[0].ipv4}.get(target, target)
    connect = f"outcome('{target}', 81)"
    assert client(connect) == "ECONNREFUSED"  # which must not be remembered
    assert connect_before_the_row(pair[1], server, f"greet(listen(81, '{bound}'), 'new')", client, connect) == "new"


@pytest.mark.extended
def test_a_port_is_reached_as_soon_as_it_listens_again(pair, actor_on):
    server, client = spread(actor_on, pair, "again")
    client("greet(listen(79), 'client')")
    server("old = listen(81)")
    pair[0].wait_service("again", 79)
    pair[1].wait_service("again", 81)
    asked = pair[0].counters()["udp_asked"]
    router = pair[1].role("router")
    os.kill(router, signal.SIGSTOP)  # so the client's host keeps the old listener's row
    try:
        server.begin("old.close(); old = listen(81, reuse=SO_REUSEADDR)")
        wait_until(lambda: pair[0].counters()["udp_asked"] > asked + 1, pair[0].describe)
    finally:
        os.kill(router, signal.SIGCONT)
    server.end()
    for _ in range(50):
        server("old.close(); old = listen(81, reuse=SO_REUSEADDR)")
        client("s = call('127.0.0.1', 81)")
        server("take(old)[0].close()")


@pytest.mark.extended
def test_a_new_port_comes_before_a_host_port(pair, actor_on):
    server, client = spread(actor_on, pair, "ports", options=["--host-port=81", "--host-port=82"])
    host = pair[1]
    with native_server(host, "127.0.0.1", 81), native_server(host, "127.0.0.1", 82) as machine:
        client("s = call('127.0.0.1', 82)")
        with machine.accept()[0]:
            assert [row["transport"] for row in host.cli("ps", "--connections", "-o", "json")] == ["egress"]
        listen = "greet(listen(81), 'own')"
        assert connect_before_the_row(host, server, listen, client, "outcome('127.0.0.1', 81)") == "own"
    with native_server(host, "127.0.0.1", 83):
        assert client("outcome('127.0.0.1', 83)") == "ECONNREFUSED"


def test_a_closed_port_is_refused_while_a_host_is_silent(pair, actor_on):
    _, client = spread(actor_on, pair, "probed")
    pair[0].namespace.drop("udp dport != 7942")
    try:
        assert client("[outcome('127.0.0.1', port) for port in range(90, 99)]") == ["ECONNREFUSED"] * 9
        client("s, code = begin_call('::1', 90); events(s)")
        assert client("pending_error(s)") == "ECONNREFUSED"
    finally:
        pair[0].namespace.pass_all()


@pytest.mark.extended
@pytest.mark.not_in("user", reason="the kernel generator needs root")
def test_a_hosts_address_leads_to_the_application_unless_a_native_server_has_the_port(hosts, actor_on, kernel_on):
    one, two = lab = hosts(2)
    cluster(lab)
    server, client = spread(actor_on, lab, "mongo")
    client("greet(listen(80), 'near'); greet(listen(82), 'near')")
    server("greet(listen(81, '127.0.0.1'), 'private'); greet(listen(83, '::'), 'six')")
    confined = actor_on(two, "mongo", options=["--egress=deny"])
    hooked = kernel_on(two, "mongo")
    at_host = f"outcome('{one.ipv4}', 80)"
    for each in (client, confined, hooked):
        await_value(each, at_host, "known")
        assert each(f"[story(call('{one.ipv4}', 80))[1][0] for _ in range(3)]") == [one.ipv4] * 3
    assert client("outcome('fd77::1', 83)") == "six"
    assert client(f"outcome('{one.ipv4}', 81), outcome('{one.ipv4}', 82)") == ["ECONNREFUSED"] * 2
    assert confined(f"outcome('{one.ipv4}', 82)") == "EACCES"
    assert client(f"outcome('{two.ipv4}', 80)") == "ECONNREFUSED"
    assert actor_on(two, "other")(at_host) == "ECONNREFUSED"

    with native_server(one, "0.0.0.0", 80) as native:
        await_value(confined, at_host, "EACCES")
        client(f"call('{one.ipv4}', 80).send(b'native')")
        with native.accept()[0] as connection:
            assert connection.recv(9) == b"native"
    await_value(client, at_host, "known")

    apply(one, owner(f"ip = '{one.ipv4}'", "user = 12345"))
    for each in (client, hooked):
        await_value(each, at_host, "ECONNREFUSED")


@pytest.mark.extended
def test_the_kernel_generator_reaches_new_ports(pair, kernel_on):
    server, client = spread(kernel_on, pair, "hooked")
    client("greet(listen(79), 'client')")
    pair[0].wait_service("hooked", 79)
    for port in range(81, 91):
        server(f"greet(listen({port}), 'fixed')")
        assert client(f"outcome('127.0.0.1', {port})") == "fixed"
    listen = "greet(listen(40000), 'new')"
    assert connect_before_the_row(pair[1], server, listen, client, "outcome('127.0.0.1', 40000)") == "new"
