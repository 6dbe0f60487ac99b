"""Under every generator, a service goes on for all its clients when its listener passes to a new program."""

import os
import signal
import socket
import subprocess
from contextlib import closing

import pytest

from appswitch.table.store import Table
from support.hosts import Hosts
from support.program import DEADLINE, wait_until
from system.kernel.using import KERNEL, group_of, need_hooks
from system.service.acting import Actor
from system.service.passing import await_owner, end, hand, number_of, resources

pytestmark = pytest.mark.extended

GENERATORS = ["seccomp", "ptrace", "kernel"]
#: Like the actor's `Calling`, with a pause that leaves the processor to others.
CALLING = "class Paced(Calling):\n def once(self): time.sleep(0.01); return super().once()"


@pytest.fixture(scope="module")
def pair(appswitch_command):
    need_hooks()
    with closing(Hosts(2, appswitch_command, networks=2)) as lab:
        lab[0].up("--node-interface", "eth0", "--workers", "2")
        lab[1].up("--join", lab[0].token(), "--workers", "1", "--gateway", "eth1")
        lab.await_members()
        yield lab


def echo(namespace, address, port):
    with namespace.call(lambda: socket.create_connection((address, port), DEADLINE)) as sock:
        sock.sendall(b"hello")
        return sock.recv(5)


def worker_of(host, actor):
    with closing(Table(str(host.run_dir / "table"), readonly=True)) as table:
        return table.program(number_of(host, actor))["worker"]


def copy_of_listener(host, actor, name):
    """Receive the actor's listener `web`, as a descriptor store does."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as store:
        store.bind(path := str(host.work / name))
        actor(f"out = socket(AF_UNIX, SOCK_DGRAM); out.connect({path!r}); send_fds(out, [b'.'], [web.fileno()])")
        return socket.recv_fds(store, 1, 1)[1][0]


def restart(host, role):
    pid = host.role(role)
    os.kill(pid, signal.SIGTERM if role.startswith("worker") else signal.SIGKILL)
    wait_until(lambda: host.role(role) not in (0, pid), lambda: f"a new {role}")


@pytest.mark.parametrize("generator", GENERATORS)
def test_a_chain_of_handovers_fails_no_client_and_leaks_nothing(pair, actor_on, generator, request):
    one, two = pair
    name = f"web-{generator}"
    options = ["--generator", generator, "--expose", "127.0.0.1:8080:80"]
    old = actor_on(one, name, options=options)
    old("web = listen(80, backlog=128)")
    await_owner(one, old)
    clients = [
        actor_on(one),
        actor_on(two),
        *([actor_on(host, options=KERNEL) for host in pair] * (generator == "kernel")),
    ]
    two.wait_service(name, 80)
    for client in clients:
        wait_until(lambda client=client: client(f"outcome_of(lambda: call({name!r}, 80).close())") is None, str)
        client(f"{CALLING}\ncalling = Paced({name!r}, 80)")
    instance, groups, workers = one.services(name)[0]["instance"], [], set()
    for index in range(request.config.getoption("--handovers")):
        # The successor has not called accept() when the old program exits, and no connection is lost inside that one.
        new = actor_on(one, name, options=options)
        hand(old, new)
        groups.append(group_of(old.pid))  # a later program may get the same name
        end(one, old)
        assert await_owner(one, new)[0]["instance"] == instance
        new(SERVE)
        assert echo(one.namespace, "127.0.0.1", 8080) == b"hello"
        for client in clients:
            client("before = sum(calling.seen.values())\nwhile sum(calling.seen.values()) == before: time.sleep(0.005)")
        new("stop()")
        workers.add(worker_of(one, new))
        if index == 1:
            before = resources(one)
        old = new
    assert len(workers) == 2
    wait_until(
        lambda: all(now <= before.get(key, now) + SLACK for key, now in resources(one).items()),
        lambda: f"{before}: {resources(one)}",
    )
    old(SERVE)
    assert [set(client("calling.stop()")) for client in clients] == [{"heard"}] * len(clients)
    if generator == "kernel":
        wait_until(lambda: not any(group.exists() for group in set(groups) - {group_of(old.pid)}), lambda: str(groups))


SERVE = """
def serve(read):
    while read not in select.select([web, read], [], [])[0]:
        with web.accept()[0] as sock:
            outcome_of(lambda: sock.sendall(sock.recv(16)))
def stop():
    os.write(write, b"."); thread.join()
read, write = os.pipe(); thread = threading.Thread(target=serve, args=[read], daemon=True); thread.start()
"""
#: A sample may include connections in passing, and what a worker keeps once for a listener of another.
SLACK = 12


@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_a_handover_survives_restarts_and_reaches_gateways(pair, actor_on, generator):
    one, two = pair
    name, options = f"shop-{generator}", ["--generator", generator, "--expose", "8443:80", "--at", "gateways"]
    old, new, client = actor_on(one, name, options=options), actor_on(one, name, options=options), actor_on(two)
    old("web = listen(80)")
    hand(old, new)
    two.wait_service(name, 80)
    client(f"queued = call({name!r}, 80); queued.send(b'queued')")
    # The supervisor and all workers are replaced at about the time at which the old program exits.
    os.kill(one.role("supervisor"), signal.SIGKILL)
    end(one, old)
    await_owner(one, new)
    new(SERVE)
    assert client("queued.recv(6).decode()") == "queued"
    for role in ("worker-0", "worker-1"):
        restart(one, role)
    assert new.errno("listen(80)") == "EADDRINUSE"
    assert client(f"sock = call({name!r}, 80); sock.send(b'!')") or client("sock.recv(1).decode()") == "!"
    wait_until(lambda: two.namespace.do("ss", "-Hltn", "sport = :8443"), lambda: "the gateway's port")
    assert echo(one.namespace, two.addresses[1], 8443) == b"hello"


@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_a_listener_returns_from_a_descriptor_store(pair, actor_on, actor_file, python, generator):
    one, two = pair
    name, options = f"kept-{generator}", ["--generator", generator]
    old, client = actor_on(one, name, options=options), actor_on(two)
    old("web = listen(80)")
    fd = copy_of_listener(one, old, name)
    two.wait_service(name, 80)
    client(f"queued = call({name!r}, 80); queued.send(b'queued')")
    old("select.select([web], [], [], TIMEOUT)")
    end(one, old)
    assert not one.services(name)
    wait_until(lambda: not two.services(name), lambda: "the row's removal")
    restart(one, "supervisor")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with closing(Actor(one.run([python, "-S", actor_file], name=name, options=options, pass_fds=[fd], **pipes))) as new:
        os.close(fd)
        new(f"web = socket(fileno={fd}); web.listen()")
        await_owner(one, new)
        new(SERVE)
        assert client("queued.recv(6).decode()") == "queued"
        two.wait_service(name, 80)
        assert client(f"sock = call({name!r}, 80); sock.send(b'!')") or client("sock.recv(1).decode()") == "!"
        assert new("web.getsockname()") == ["0.0.0.0", 80]
    wait_until(lambda: not list(one.run_dir.glob("state/orphan-*")), lambda: "the removal of the orphan's files")
    assert "cannot reach the supervisor" not in one.cli("logs")


@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_an_orphan_returns_to_a_worker_that_had_passed_it_on(pair, actor_on, actor_file, python, generator):
    """That worker still has a record of the listener, from before its port for other hosts was closed."""
    one, two = pair
    name, options = f"back-{generator}", ["--generator", generator]
    wait_until(lambda: not one.ask("ps"), lambda: "the end of earlier programs, which affect the choice of workers")
    first = actor_on(one, name, options=options)
    first("web = listen(80)")
    worker, second = worker_of(one, first), actor_on(one, name, options=options)
    assert worker_of(one, second) != worker
    fd = copy_of_listener(one, first, name)
    hand(first, second)
    end(one, first)
    await_owner(one, second)
    end(one, second)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with closing(Actor(one.run([python, "-S", actor_file], name=name, options=options, pass_fds=[fd], **pipes))) as new:
        os.close(fd)
        new(f"web = socket(fileno={fd}); greet(web, 'back')")
        await_owner(one, new)
        assert worker_of(one, new) == worker
        client = actor_on(two)
        wait_until(lambda: client(f"outcome({name!r}, 80)") == "back", lambda: str(two.services(name)))
    assert "cannot reach the supervisor" not in one.cli("logs")


def test_connections_from_the_time_of_the_handover_are_the_successors(pair, actor_on):
    one, _ = pair
    old, new, client = (actor_on(one, name, options=KERNEL) for name in ("both", "both", None))
    old("web = listen(80)")
    hand(old, new)
    client("held = [call('both', 80), call('both', 80)]")
    new("held = [take(web)]")
    end(one, old)
    client("held.append(call('both', 80))")
    new("held += [take(web), take(web)]")

    def servers():
        return [row["program"] for row in one.cli("ps", "--connections", "-o", "json") if row["side"] == "server"]

    wait_until(lambda: servers() == [number_of(one, new)] * 3, lambda: str(servers()))


@pytest.mark.parametrize(("name", "generator"), [("other", "kernel"), ("gone", "seccomp")])
def test_a_listener_that_cannot_be_taken_over_is_shut_down(pair, actor_on, name, generator):
    one, _ = pair
    old, other = actor_on(one, "gone", options=KERNEL), actor_on(one, name, options=["--generator", generator])
    old("web = listen(80)")
    hand(old, other)
    client = actor_on(one, options=KERNEL)
    client("queued = call('gone', 80)")
    end(one, old)
    assert other.errno("web.accept()") == "EINVAL"
    assert client.errno("queued.recv(1)") == "ECONNRESET"
    assert not one.services("gone")
