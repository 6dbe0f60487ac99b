"""What a client has sent without an error arrives, even if the client has closed its socket or has exited."""

import os
import select
import signal
import socket
from contextlib import closing

import pytest

from appswitch.control.paths import RunDir
from appswitch.linux.sockets import fin_filter, sock_diag
from appswitch.linux.sockets.tcp import has_unread_data, is_established, reset
from appswitch.model.address import pack
from appswitch.peer.client_users import ClientUsers
from appswitch.table.store import Table
from support import modes
from support.constants import environment_with
from support.hosts import Host
from support.program import wait_until
from system.forward.conftest import forward
from system.hosts.conftest import actor_on, hosts
from system.service.killing import kill
from system.service.senders import (
    await_programs,
    end,
    numbered,
    send_and_exit,
    send_from,
    stalled,
    taught,
    workers_of,
)

__all__ = ["actor_on", "forward", "hosts"]

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="is about single hosts")]

LOCALHOST = "127.0.0.1"
OTHER = modes.Person(65534, 65534)
NEEDS_USERS_OF_CLOSED_SOCKETS = pytest.mark.skipif(
    not sock_diag.keeps_uid_after_close(), reason="before Linux 6.17, a closed socket has no user"
)


@pytest.fixture(scope="module")
def host(appswitch_command):
    """Root's switch, which serves several users."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Host(1, modes.MODES[2], appswitch_command)) as host:
        host.up("--workers", "2")
        yield host


def worker_of(host, actor):
    [number] = (row["id"] for row in host.ask("ps") if row["pid"] == actor.pid)
    with closing(Table(RunDir(str(host.run_dir)).table, readonly=True)) as table:
        return f"worker-{table.program(number)['worker']}"


def lonely_client(host, actor_on, server, **keywords):
    """Return a program that the server's worker does not serve."""
    while worker_of(host, client := taught(actor_on(host, **keywords))) == worker_of(host, server):
        pass
    return client


@pytest.mark.parametrize("operation", ["upgrade", "restart", pytest.param("down", marks=pytest.mark.extended)])
def test_waiting_messages_outlive_their_clients_and_their_worker(host, actor_on, operation):
    server = taught(actor_on(host, "jobs", options=["--forward", "--expose", "8081:81"]))
    server("local, exposed, forwarded = slow_listener(80, defers=True), slow_listener(81), slow_listener(8082)")
    sent = {"local": numbered("local", 150), "exposed": numbered("exposed", 9)}
    sent["forwarded"] = numbered("forwarded", 9 if sock_diag.keeps_uid_after_close() else 0)
    client = lonely_client(host, actor_on, server)
    programs = len(host.ask("ps"))
    send_and_exit(client, "jobs", sent["local"])
    await_programs(host, programs - 1)
    with stalled(*workers_of(host)):
        send_from(host.namespace, (LOCALHOST, 8081), sent["exposed"])
        send_from(host.namespace, (LOCALHOST, 8082), sent["forwarded"])
    wait_until(lambda: " 0 " in host.namespace.do("ss", "-Hlt4", "sport", "8082"), lambda: "the worker to accept")

    if operation == "upgrade":
        host.cli("up", "--upgrade")
    elif operation == "restart":
        host.restart()
    else:
        host.cli("down", "--force")
    try:
        for listener, messages in sent.items():
            assert server(f"collect({listener}, {len(messages)}, 10)") == messages
    finally:
        if operation == "down":
            host.up("--workers", "2")


def test_a_client_may_exit_while_its_worker_is_being_replaced(host, actor_on):
    actor_on(host, "site", options=["--open", "8000"])("listener = listen(8000)")  # so that localhost:8000 is held
    server = taught(actor_on(host, "jobs"))
    server("by_name, by_localhost = slow_listener(80, defers=True), listen(8000)")
    client = lonely_client(host, actor_on, server, name="jobs")
    client("socks = [call('jobs', 80), call('127.0.0.1', 8000)]")
    worker, programs = host.role(worker_of(host, client)), len(host.ask("ps"))
    with stalled(worker):
        os.kill(worker, signal.SIGTERM)
        client("send_each(socks, ['first', 'second'])")
        end(client)
        await_programs(host, programs - 1)
    assert server("collect(by_name, 1, 10) + collect(by_localhost, 1, 10)") == ["first", "second"]


@pytest.mark.security
@NEEDS_USERS_OF_CLOSED_SOCKETS
@pytest.mark.parametrize("port", ["forwarded", "forwarder"])
def test_a_stalled_port_admits_the_short_messages_of_its_user_alone(host, actor_on, forward, port):
    server = taught(actor_on(host, "sink", options=["--forward"] if port == "forwarded" else []))
    server("listener = listen(2003)")
    if port == "forwarder":
        holders = [forward(host, "sink:2003", user=modes.MYSELF, env={"SUDO_UID": str(modes.ORDINARY.uid)}).pid]
    else:
        holders = workers_of(host)
    with stalled(*holders):
        send_from(host.namespace, (LOCALHOST, 2003), ["intruder\n"], OTHER)
        send_from(host.namespace, (LOCALHOST, 2003), messages := numbered("own", 3))
    assert server("collect(listener, 3, 10)") == messages
    assert server("collect(listener, 1, 0.1)") == []


@NEEDS_USERS_OF_CLOSED_SOCKETS
def test_the_user_of_a_waiting_client_is_passed_to_the_next_worker(host, actor_on):
    server = taught(actor_on(host, options=["--forward"]))
    server("listener = slow_listener(2004)")
    before = host.counters()["exposed"]
    send_from(host.namespace, (LOCALHOST, 2004), messages := numbered("own", 5))
    wait_until(lambda: host.counters()["exposed"] == before + 2, lambda: "a full queue")
    wait_until(lambda: not host.namespace.do("ss", "-Ht", "state", "fin-wait-1"), lambda: "the kernel to forget")
    kill(host, worker_of(host, server), signal=signal.SIGTERM)
    assert server("collect(listener, 5, 10)") == messages


@pytest.mark.security
def test_a_message_of_an_unknown_user_is_dropped_counted_and_logged(host, actor_on):
    server = taught(actor_on(host, options=["--forward"]))
    server("listener = listen(2005)")
    sock = host.namespace.call(socket.socket)
    os.fchown(sock.fileno(), modes.ORDINARY.uid, -1)
    with stalled(*workers_of(host)):
        sock.connect((LOCALHOST, 2005))
        sock.sendall(b"aborted\n")
        reset(sock)
    wait_until(lambda: host.counters()["unknown_user_dropped"] == 1, host.describe)
    assert "a message to localhost:2005 was dropped" in host.cli("logs")
    assert server("collect(listener, 1, 0)") == []


@pytest.mark.extended  # the second warning comes after ten seconds
def test_a_forwarder_reports_every_message_that_it_has_dropped(host, actor_on, forward):
    taught(actor_on(host, "sink"))("listener = listen(2006)")
    forwarder = forward(host, "sink:2006")
    for count in (1, 2):
        with stalled(forwarder.pid):
            for _ in range(count):
                sock = host.namespace.call(socket.socket)
                sock.connect((LOCALHOST, 2006))
                sock.sendall(b"aborted\n")
                reset(sock)
        forwarder.wait_output(rf"\({2 * count - 1} so far\)")


def test_messages_from_a_gateway_and_another_host_wait_for_a_full_queue(hosts, actor_on, tmp_path):
    here, there = cluster = hosts(2)
    impatient = environment_with(tmp_path, {"gateway.ingress.DESTINATION_TIMEOUT": 0.0})
    here.up("--node-interface", "eth0", "--gateway", "eth0", env=impatient)
    there.up("--join", here.token())
    cluster.await_members()
    server = taught(actor_on(here, "jobs", options=["--expose", "8081:81", "--at", "gateways"]))
    server("remote, outside = slow_listener(80), slow_listener(81)")
    wait_until(lambda: ":8081 " in here.namespace.do("ss", "-ltn"), here.describe)
    with stalled(here.role("gateway")):
        send_from(there.namespace, (here.address, 8081), messages := numbered("outside", 5))
    wait_until(lambda: " 0 " in here.namespace.do("ss", "-Hlt4", "sport", "8081"), lambda: "the gateway to accept")
    assert server("collect(outside, 5, 10)") == messages

    there.wait_service("jobs", 80)
    with stalled(*workers_of(here)):
        send_and_exit(actor_on(there), "jobs", messages := numbered("remote", 9))
    wait_until(lambda: here.counters()["arrived"] == 2, here.describe)
    here.cli("down", "--force")
    assert server("collect(remote, 9, 10)") == messages


@pytest.fixture
def port():
    """A listener, its endpoint, and the means to check its clients."""
    with socket.create_server((LOCALHOST, 0)) as listener, sock_diag.open_socket() as netlink:
        yield listener, (pack(LOCALHOST), listener.getsockname()[1]), ClientUsers(netlink)


@pytest.mark.security
def test_a_client_that_has_reset_does_not_count_as_the_next_user_of_its_port(port):
    listener, server, clients = port
    first = socket.create_connection(listener.getsockname())
    source = first.getsockname()
    first.sendall(b"intruder")
    reset(first)
    with socket.create_connection(listener.getsockname(), source_address=source):
        for expected in (None, os.geteuid()):
            with listener.accept()[0] as sock:
                assert clients.user(sock.fileno(), (server[0], source[1]), server) == expected


@NEEDS_USERS_OF_CLOSED_SOCKETS
@pytest.mark.skipif(modes.MYSELF.uid != 0, reason="recent kernels let only root attach a filter")
@pytest.mark.parametrize("is_corked", [False, True])
def test_a_dropped_fin_comes_when_the_filter_goes_but_never_before_the_data(port, is_corked):
    listener, server, clients = port
    fin_filter.attach(listener.fileno())
    with socket.create_connection(listener.getsockname()) as sock:
        client = server[0], sock.getsockname()[1]
        sock.sendall(b"first")
        sock.send(b"last", socket.MSG_MORE if is_corked else 0)  # then it travels with the FIN
    with listener.accept()[0] as sock, sock.makefile("rb") as file:
        assert is_established(sock)
        assert has_unread_data(sock)
        clients.release(sock.fileno(), client, server)
        poll = select.poll()
        poll.register(sock, select.POLLRDHUP)
        assert is_corked or poll.poll(0)
        assert file.read() == b"firstlast"
