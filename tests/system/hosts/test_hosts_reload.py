"""A server opens a new listener and closes the old one, while other hosts still have the old one in their tables."""

import itertools
import os
import signal
import socket
from contextlib import closing, contextmanager, nullcontext

import pytest

from support import settings
from support.hosts import Hosts
from support.policies import apply, rule
from support.program import DEADLINE, wait_until
from system.kernel.using import await_transport, need_hooks, real_port

pytestmark = pytest.mark.slow

#: In these settings, the kernel generator takes the fallback between hosts.
FALLBACK_SETTINGS = ("owners", "ipv6")
DIRECT_PATH = pytest.mark.not_in(*FALLBACK_SETTINGS, reason="tests the kernel generator's direct path")
GENERATORS = ["seccomp", "ptrace", "kernel"]
GATEWAY = "10.78.0.1"
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def lab(appswitch_command):
    """The clients' host, which is also a gateway, and the servers' host, which has two workers."""
    need_hooks()
    with closing(Hosts(2, appswitch_command, networks=2)) as lab:
        one, two = lab
        one.up("--node-interface", "eth0", "--gateway", "eth1", "--workers", "1")
        two.up("--join", one.token(), "--workers", "2")
        lab.await_members()
        yield lab


@contextmanager
def paused(host, role):
    pid = host.role(role)
    assert pid
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class Service:
    """A name on the second host. Its programs greet with a word, and `close()` closes their first listener."""

    def __init__(self, lab, actor_on, generator):
        self.lab, self._actor_on, self.generator, number = lab, actor_on, generator, next(_numbers)
        self.name, self.ip, self.port = f"web{number}", f"10.9.0.{number}", 8000 + number
        self.at_gateway = ["--expose", f"{self.port}:80", "--at", "gateways"]

    def start(self, word, options=(), tags=(), bound="0.0.0.0"):
        options = ["--generator", self.generator, *options]
        server = self._actor_on(self.lab[1], self.name, ip=self.ip, tags=tags, options=options)
        server(f"close = greet_by_poll(listen(80, {bound!r}, reuse=SO_REUSEPORT), {word!r})")
        return server

    def client(self, host, generator=None, tags=()):
        """Return a function that connects. A client of the kernel generator takes the direct path."""
        generator = generator or self.generator
        actor = self._actor_on(host, tags=tags, options=["--generator", generator])
        wait_until(lambda: self.hears(actor) == "old", lambda: str(host.services()))
        if generator == "kernel" and not any(map(settings.is_active, FALLBACK_SETTINGS)):
            await_transport(host, actor, self.ip, "kernel")
        return lambda: self.hears(actor)

    def hears(self, actor):
        return actor(f"outcome({self.ip!r}, 80)")

    def outsider(self, address=GATEWAY):
        def hear():
            try:
                with self.lab[1].namespace.call(lambda: socket.create_connection((address, self.port), DEADLINE)) as s:
                    return s.recv(100).decode()
            except OSError as error:
                return type(error).__name__

        wait_until(lambda: hear() == "old", lambda: f"the published port, not {hear()}")
        return hear

    def await_rows(self, count):
        host = self.lab[1]
        wait_until(lambda: len(host.services(self.name)) == count, lambda: str(host.services(self.name)))


@pytest.mark.extended
@pytest.mark.parametrize("new_run", [False, True], ids=["same_program", "new_run"])
@pytest.mark.parametrize("generator", GENERATORS)
def test_stale_clients_reach_the_new_listener(lab, actor_on, generator, new_run):
    web = Service(lab, actor_on, generator)
    old = web.start("old", web.at_gateway)
    clients = [web.client(lab[0], each) for each in dict.fromkeys((generator, "seccomp"))] + [web.outsider()]
    with paused(lab[0], "router"):
        if new_run:
            web.start("new", web.at_gateway, tags=["version=2"], bound="::")
        else:
            old("greet(listen(80, reuse=SO_REUSEPORT), 'new')")
        assert [hear() for hear in clients * 2] == ["old"] * 2 * len(clients)  # the compiled core now knows them
        old("close()")
        assert [hear() for hear in clients] == ["new"] * len(clients)
        if new_run:
            old.close()
        web.await_rows(1)
        assert [hear() for hear in clients] == ["new"] * len(clients)


@pytest.mark.extended
@pytest.mark.not_in("user", reason="the kernel generator needs root")
def test_clients_of_this_host_reach_the_new_listener_before_the_switch_notices(lab, actor_on):
    """Under the other generators, they find the old listener closed by themselves."""
    web, host = Service(lab, actor_on, "kernel"), lab[1]
    server = web.start("old", ["--expose", f"{web.port}:80"])
    for hear in [web.client(host, "seccomp"), web.outsider("127.0.0.1"), web.client(host)]:
        server("close, previous = greet_by_poll(listen(80, reuse=SO_REUSEPORT), 'new'), close")
        with paused(host, "compiler"):
            server("previous()")
            assert [hear(), hear()] == ["new", "new"]


@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_a_published_port_passes_to_a_new_run(lab, actor_on, generator):
    web = Service(lab, actor_on, generator)
    options = ["--expose", f"{web.port}:80"]
    old, hear = web.start("old", options), web.outsider("127.0.0.1")
    web.start("new", options)
    with paused(lab[1], "compiler") if generator == "kernel" else nullcontext():
        old("close()")
        assert [hear(), hear()] == ["new", "new"]
    old.close()
    assert [hear(), hear()] == ["new", "new"]


@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_a_connect_that_waits_for_space_reaches_the_new_listener(lab, actor_on, transport):
    """Natively its SYN is retransmitted."""
    program = actor_on(lab[1], options=["--transport", transport])
    program("old = listen(80, reuse=SO_REUSEPORT, backlog=0); queued = call('127.0.0.1', 80)")
    program("waiting, _ = begin_call('127.0.0.1', 80); waiting.settimeout(TIMEOUT)")
    program("greet(listen(80, reuse=SO_REUSEPORT), 'new'); old.close()")
    assert program("outcome_of(lambda: read_all(waiting))") == "new"


@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
@pytest.mark.security
def test_policy_is_decided_for_the_new_listener(lab, actor_on, generator):
    web = Service(lab, actor_on, generator)
    apply(lab[1], "default = 'allow'\n" + rule("deny", "tag = 'role=guest'", "tag = 'version=2'"))
    try:
        old = web.start("old", web.at_gateway)
        guest, member = web.client(lab[0], tags=["role=guest"]), web.client(lab[0], "seccomp")
        outsider = web.outsider()
        with paused(lab[0], "router"):
            web.start("new", tags=["version=2"])  # it is not published
            assert [member(), guest()] == ["old", "old"]
            old("close()")
            assert [guest(), guest(), outsider()] == ["ECONNRESET", "ECONNRESET", "ConnectionResetError"]
            assert member() == "new"
    finally:
        apply(lab[1], "default = 'group'\n")


@pytest.mark.extended
@pytest.mark.parametrize("generator", ["seccomp", pytest.param("kernel", marks=[DIRECT_PATH, pytest.mark.also_secure])])
def test_the_old_port_refuses_once_no_listener_is_left(lab, actor_on, generator):
    """Only a refusal makes a client try another host."""
    web = Service(lab, actor_on, generator)
    old = web.start("old")
    hear = web.client(lab[0])
    with paused(lab[0], "router"):
        new = web.start("new")
        old.close()
        assert hear() == "new"
        new.close()
        web.await_rows(0)
        assert any(hear() == "ECONNREFUSED" for _ in range(2))


@DIRECT_PATH
@pytest.mark.extended
def test_an_adopted_listener_of_the_kernel_generator_passes_its_clients_on(lab, actor_on):
    web = Service(lab, actor_on, "kernel")
    old = web.start("old")
    lab[1].restart()
    greeting = web.client(lab[0])
    with paused(lab[0], "router"):
        web.start("new")
        old("close()")
        assert greeting() == "new"


@pytest.mark.extended
@DIRECT_PATH
def test_a_closed_listener_of_the_kernel_generator_refuses_at_once(lab, actor_on):
    web = Service(lab, actor_on, "kernel")
    server = web.start("old")
    hear = web.client(lab[0])
    with paused(lab[0], "router"), paused(lab[1], "compiler"):
        server("close()")
        assert hear() == "ECONNREFUSED"


@pytest.mark.extended
@pytest.mark.parametrize("generator", ["seccomp", "kernel"])
def test_a_new_worker_takes_over(lab, actor_on, generator):
    web, host = Service(lab, actor_on, generator), lab[1]
    old = web.start("old", web.at_gateway)
    clients = [web.client(lab[0]), web.outsider()]
    workers = lambda: {each["pid"] for each in host.ask("status")["processes"] if each["role"].startswith("worker")}  # noqa: E731
    before = workers()
    for pid in before:
        os.kill(pid, signal.SIGTERM)
    wait_until(lambda: len(workers() - before - {0, None}) == len(before), lambda: "new workers")
    with paused(lab[0], "router"):
        web.start("new", web.at_gateway)
        old("close()")
        assert [hear() for hear in clients] == ["new", "new"]


@pytest.mark.extended
def test_the_kernel_generator_in_a_narrow_port_range(hosts, actor_on):
    """Lingering ports give way to new listeners, and to a socket that listens at its own port again."""
    need_hooks()
    [host] = hosts(1)
    host.up("--node-interface", "eth0", "--workers", "1", "--port-range", "40000-40007")
    server = actor_on(host, "web", options=["--generator", "kernel"])
    server("old = listen(80, reuse=SO_REUSEPORT)")
    for _ in range(6):
        server("new = listen(80, reuse=SO_REUSEPORT); old.close(); old = new")
    assert "--port-range is full" not in host.cli("logs")
    server("new = listen(80, reuse=SO_REUSEPORT); old.shutdown(SHUT_RD); old.listen()")
    assert host.namespace.do("ss", "-Hltn", f"sport = :{real_port(host, server, 'old')}").count("LISTEN") == 2
    server("new.close(); greet(old, 'again')")
    assert server("hear('web', 80)") == "again"


@pytest.mark.extended
def test_a_narrow_port_range(hosts, actor_on):
    """Lingering ports give way to new listeners."""
    one, two = lab = hosts(2)
    one.up("--node-interface", "eth0", "--workers", "1")
    two.up("--join", one.token(), "--workers", "1", "--port-range", "40000-40004")
    lab.await_members()
    web = Service(lab, actor_on, "seccomp")
    server, client = web.start("old"), actor_on(one)
    wait_until(lambda: web.hears(client) == "old", lambda: str(one.services()))
    instances = lambda host: [row["instance"] for row in host.services(web.name)]  # noqa: E731
    for word in "abcdef":
        with paused(one, "router"):
            server(f"close, previous = greet_by_poll(listen(80, reuse=SO_REUSEPORT), {word!r}), close; previous()")
            assert [web.hears(client), web.hears(client)] == [word, word]
        wait_until(lambda: instances(one) == instances(two), lambda: "the new row")
