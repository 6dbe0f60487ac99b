"""A worker that gets SIGTERM passes on the connections that it has taken but not yet delivered."""

import os
import signal
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from appswitch.model.address import pack
from appswitch.peer import handoff
from appswitch.table.connections.ends import INGRESS
from support.program import DEADLINE, wait_until
from system.generators.signalling import stopped
from system.hosts.by_hand import Caller, fate, row_of, up

pytestmark = [
    pytest.mark.extended,
    pytest.mark.not_in("secure", "owners", "restart", reason="has no router, and copies the rows itself"),
]

ECHO = "with take(l)[0] as s: s.sendall(s.recv(100))"


@pytest.fixture
def lab(hosts):
    made = hosts(2)
    up(made[0], "--workers", "1")
    return made


def replace_worker(host):
    os.kill(worker := host.role("worker-0"), signal.SIGTERM)
    wait_until(lambda: host.role("worker-0") not in (0, worker), lambda: "another worker")


def await_retained(host, count):
    """Until the worker has this many connections of the other host, with nothing unread but their requests."""

    def retained():
        lines = host.namespace.do("ss", "-Htnp", "state", "established").splitlines()
        return sum("appswitch-wrk" in line and int(line.split()[0]) <= len(b"request") for line in lines)

    wait_until(lambda: retained() == count, lambda: f"{count} connections in the worker, not {retained()}")


def test_connections_whose_header_is_incomplete(lab, actor_on):
    server, caller = actor_on(lab[0], "server"), Caller(lab[1])
    server("l = listen(80)")
    row = row_of(lab[0], "server")
    with ExitStack() as stack:
        headers = [(caller.header(row), sent) for sent in (0, 30)]
        rests = {stack.enter_context(caller.send(row, header[:sent])): header[sent:] for header, sent in headers}
        for _ in range(2):
            await_retained(lab[0], 2)
            replace_worker(lab[0])
        for sock, rest in rests.items():
            sock.sendall(rest + b"request")
            server(ECHO)
            assert fate(sock) == b"request"  # and its end: no copy of the socket is left


@pytest.mark.parametrize("port", ["real", "published"])
def test_connections_that_wait_for_queue_space(lab, actor_on, port):
    here, there = lab
    server, caller = actor_on(here, "server", options=["--expose", f"{here.ipv4}:8080:80"]), Caller(there)
    server("l = listen(80, backlog=0)")
    row = row_of(here, "server")

    def send():
        if port == "real":
            return caller.send(row, caller.header(row) + b"request")
        sock = there.namespace.call(lambda: socket.create_connection((here.ipv4, 8080), DEADLINE))
        sock.sendall(b"request")
        return sock

    with stopped(here.role("worker-0")):  # otherwise it would hold the second back
        queued, retained = send(), send()
    with queued, retained:
        server("events(l, select.POLLIN)")
        await_retained(here, 1)
        replace_worker(here)
        for sock in (queued, retained):
            server(ECHO)
            assert fate(sock) == b"request"


@pytest.mark.not_in("user", reason="the test itself, which is root's, acts as a process of the switch")
def test_a_connection_whose_note_is_late(lab, actor_on):
    """The test is the gateway that is held up between its two calls."""
    here, there = lab
    server = actor_on(here, "server")
    server("l = listen(80); l.setblocking(False)")
    row = row_of(here, "server")
    with Path(here.run_dir, "state/pids").open("r+b") as pids:
        pids.seek(-8, os.SEEK_END)
        pids.write(os.getpid().to_bytes(8, "little"))
    with (
        here.namespace.call(lambda: socket.create_server((here.address, 443), family=here.family)) as gateway,
        there.namespace.call(lambda: socket.create_connection((here.address, 443))) as client,
        closing(here.namespace.call(lambda: handoff.open_carrier(f"{here.run_dir}/{row.listener}"))) as carrier,
    ):
        assert server.errno("l.accept()") == "EAGAIN"
        replace_worker(here)
        with gateway.accept()[0] as end:
            handoff.send(
                carrier, end.fileno(), handoff.ConnectionAddresses(INGRESS, pack(there.address), 1, row.vip, 80)
            )
        client.sendall(b"request")
        server(ECHO)
        assert fate(client) == b"request"
