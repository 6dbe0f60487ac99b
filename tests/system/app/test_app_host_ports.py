"""Applications and programs that reach the machine's own localhost, or are refused there."""

import os
import signal
import socket
import threading
from contextlib import closing, suppress

import pytest

from support import modes
from support.hosts import Hosts
from support.policies import apply, rule
from support.program import wait_until
from system.app.fixtures import folder_on, own_host, roots_host
from system.app.folders import Folder, confine
from system.kernel.using import KERNEL, need_hooks

__all__ = ["folder_on", "own_host", "roots_host"]

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]
REFUSED = "ConnectionRefusedError"
#: A refused socket stays usable, both families show loopback addresses, and a bound port is kept without listen().
SOCKETS = """
import errno, socket
with socket.socket() as sock:
    assert sock.connect_ex(("127.0.0.1", 7000)) == errno.ECONNREFUSED
    sock.bind(("127.0.0.1", 0))
    sock.connect(("127.0.0.1", 5432))
    assert (sock.getsockname()[0], sock.getpeername()) == ("127.0.0.1", ("127.0.0.1", 5432))
with socket.socket(socket.AF_INET6) as sock:
    sock.connect(("::ffff:127.0.0.1", 5432))
with socket.socket() as sock:
    sock.bind(("127.0.0.1", 5432))
with socket.socket() as sock:
    assert sock.connect_ex(("127.0.0.1", 5432)) == errno.ECONNREFUSED
"""


@pytest.fixture
def machine():
    """Starts a server on a host, outside AppSwitch, that answers `machine`."""
    servers = []

    def answer(listener):
        with suppress(OSError):
            while True:
                with listener.accept()[0] as client, suppress(ConnectionError):
                    client.recv(4096)
                    client.sendall(b"machine")

    def serve(host, port, address="127.0.0.1"):
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        listener = host.namespace.call(lambda: socket.create_server((address, port), family=family))
        servers.append((listener, threading.Thread(target=answer, args=(listener,))))
        servers[-1][1].start()

    yield serve
    for listener, thread in servers:
        listener.shutdown(socket.SHUT_RDWR)
        thread.join()
        listener.close()


def ask(host, python, *targets, options=(), **run):
    argv = [python, "-S", host.base / "part.py", "ask", *targets]
    return host.check(argv, options=options, status=0, **run).stdout.split()


def last_flow(host, port):
    return [row for row in host.cli("flows", "-o", "json") if row["port"] == port][-1]


@pytest.mark.extended
def test_a_refusal_names_the_flag_which_then_holds_for_all_worktrees(folder_on, roots_host, machine):
    machine(roots_host, 5432)
    machine(roots_host, 6379, "::1")
    text = "release: until ASK 5432 | grep machine; do exit 3; done 2>/dev/null\nweb: SERVE 3000\n"
    shop, fix = folder_on(roots_host, "shop", text, "Procfile"), folder_on(roots_host, "fix", text, "Procfile")
    (shop.path / ".git/worktrees/fix").mkdir(parents=True)
    (shop.path / ".git/worktrees/fix/commondir").write_text("../..\n")
    (fix.path / ".git").write_text(f"gitdir: {shop.path}/.git/worktrees/fix\n")

    output, _, report = shop.app("up", "-d", status=1).stderr.partition("appswitch: release failed")
    hint = "use `appswitch app up --host-ports 5432`"
    assert hint in output
    assert hint in report
    assert hint in last_flow(roots_host, 5432)["rule"]
    shop.app("down")

    assert "localhost: 5432 (remembered" in shop.app("up", "-d", "--host-ports", "5432").stderr
    flow = last_flow(roots_host, 5432)
    assert (flow["service"], flow["verdict"], flow["transport"]) == (None, "allowed", "egress")
    assert "localhost: 5432" in fix.app("up", "-d").stderr
    fix.app("restart")
    assert fix.ask("3000>5432", "5432") == ["machine", "machine"]
    fix.app("exec", "release")

    refused = fix.app("run", "--", "sh", "-c", fix.asking("true", "::1:6379"))
    assert refused.stdout.split() == [REFUSED] * 4
    assert refused.stderr.count("--host-ports 5432,6379`") == 1
    assert fix.ask("3000>::1:6379", "3000>7000") == [REFUSED, REFUSED]  # long after a start, too
    wait_until(lambda: "localhost:6379 was refused" in fix.app("logs", "web").stdout, lambda: "the notice")
    assert "7000" not in fix.app("logs").stdout
    explained = roots_host.control("resolve", "localhost:6379", "--as", "fix.shop/web", status=1).stdout
    assert "--host-ports 5432,6379" in explained
    assert "as a host port" in roots_host.cli("resolve", "localhost:5432", "--as", "fix.shop/web")

    fix.app("export", "systemd", "--user", "daemon", "--to", "units")
    assert "--host-ports 5432" in (fix.path / "units/fix.shop-web.service").read_text()
    assert "host ports" not in fix.app("up", "-d", "--host-ports", "none", status=1).stderr
    assert shop.ask("5432") == [REFUSED]


@pytest.mark.extended
def test_a_port_that_the_copy_has_bound_stays_its_own(folder_on, own_host, machine):
    machine(own_host, 5432)
    text = """
        host-ports = "all"
        [wait]
        once = "ASK 5432"
        """
    database = """
        [db]
        run = "SERVE 5432"
        needs = ["wait"]
        ready = 5432
        """
    idle = '[idle]\nrun = "sleep 1000"\nready = "start"\n'
    mall = folder_on(own_host, "mall", text + database + idle)
    assert "warning: mall/wait connected to this machine's localhost:5432 before mall/db" in mall.app("up", "-d").stderr
    assert mall.ask("127.0.0.1:5432") == ["mall/db#1"]

    mall.app("down", "db")
    own_host.control("up", "--upgrade", status=0)
    os.kill(own_host.role("worker-0"), signal.SIGKILL)
    assert mall.ask("5432") == [REFUSED]
    assert "mall/db has bound that port" in last_flow(own_host, 5432)["rule"]
    mall.app("down")
    assert "warning" not in mall.app("up", "-d").stderr
    assert REFUSED in mall.app("logs", "wait").stdout

    mall.app("down")
    mall.write("app.toml", text + idle)
    mall.app("up", "-d")
    assert mall.ask("5432") == ["machine"]


@pytest.mark.extended
def test_the_advice_for_a_debuggers_port_works(folder_on, own_host, machine):
    for port in (41000, 42000, 9100):
        machine(own_host, port)
    shop = folder_on(own_host, "debugged", '[web]\nrun = "SERVE 8000"')

    def advice():
        asker = shop.start("run", "--", "sh", "-c", shop.asking("true", 41000) + "; exec sleep 60")
        wait_until(lambda: "--host-ports" in asker.errors(), asker.errors)
        asker.stop()
        return asker.errors()

    shop.app("up", "-d")
    assert "`appswitch app up --host-ports all`" in advice()
    shop.app("up", "-d", "--host-ports", "all")
    assert shop.ask("41000", "42000") == ["machine"] * 2
    confine(shop)
    assert "a fixed PORT, and use `appswitch app up --host-ports PORT`" in advice()
    shop.app("up", "-d", "--host-ports", "9100")
    assert shop.ask("9100", "42000") == ["machine", REFUSED]


@pytest.mark.security
@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_a_program_reaches_the_machine_but_not_the_switch(folder_on, own_host, machine, python, generator):
    machine(own_host, 5432)
    machine(own_host, 6379, "::1")
    machine(own_host, 11434, "0.0.0.0")
    other = folder_on(own_host, "other", '[web]\nrun = "SERVE 0.0.0.0:80"\nopen = "8080:80"\nexpose = "8081:80"\n')
    other.app("up", "-d")
    options = ["--generator", generator, "--host-port"]
    reached = ask(own_host, python, "5432", "::1:6379", "0.0.0.0:11434", "127.0.0.2:11434", options=[*options, "all"])
    assert reached == ["machine"] * 4
    closed = ["::1:5432", "127.0.0.1:6379", "7000", "8080", "8081"]
    assert ask(own_host, python, *closed, options=[*options, "all"]) == [REFUSED] * len(closed)
    assert "leads to a program under AppSwitch" in last_flow(own_host, 8081)["rule"]
    assert ask(own_host, python, "5432", "11434", options=[*options, "5432"]) == ["machine", REFUSED]
    assert "add --host-port 11434" in last_flow(own_host, 11434)["rule"]
    warned = own_host.check([python, "-S", "-c", SOCKETS], options=[*options, "all"], status=0)
    assert "connected to this machine's localhost:5432 before" in warned.stderr


@pytest.mark.security
def test_host_ports_are_outside_destinations(folder_on, roots_host, machine, python):
    folder_on(roots_host, "empty")  # installs part.py
    machine(roots_host, 5432)
    every = ["--host-port", "all"]
    for egress in ("deny", "gateway"):
        answers = ask(roots_host, python, "127.0.0.1:5432", "7000", options=[*every, "--egress", egress])
        assert answers == ["PermissionError", REFUSED]
        assert f"--egress {egress}" in last_flow(roots_host, 5432)["rule"]
    apply(roots_host, rule("deny", "name = 'barred'", "outside = true"))
    assert ask(roots_host, python, "127.0.0.1:5432", options=every, name="barred") == ["PermissionError"]
    assert roots_host.cli("denials", "-o", "json")[-1]["service"] == "outside"

    # Docker without its userland proxy publishes a port by a rule alone.
    machine(roots_host, 15432, roots_host.address)
    table = "table ip published { chain output { type nat hook output priority -100; %s; }; }"
    dnat = f"ip daddr 127.0.0.1 tcp dport 5433 dnat to {roots_host.address}:15432"
    roots_host.namespace.do("nft", "-f", "-", text=table % dnat)
    assert ask(roots_host, python, "5433", options=every) == ["machine"]

    other = folder_on(roots_host, "other", '[db]\nrun = "SERVE 9000"\nready = 9000\n')
    other.app("up", "-d")
    other.app("focus")
    wait_until(lambda: ":9000 " in roots_host.namespace.do("ss", "-Hltn"), lambda: "the forwarded port")
    assert ask(roots_host, python, "127.0.0.1:9000", options=every) == [REFUSED]
    assert "leads to a program under AppSwitch" in last_flow(roots_host, 9000)["rule"]

    refused = roots_host.check(["true"], options=[*every, "--generator", "kernel"], user=modes.MYSELF, status=125)
    assert "cannot be used with --host-port" in refused.stderr


@pytest.mark.extended
def test_the_machines_database_does_not_pass_a_parts_health_check(folder_on, roots_host, machine):
    machine(roots_host, 5432)
    text = """
        host-ports = "all"
        [db]
        run = "SERVE 5432"
        env = { GATE = "gate" }
        health = "cmd:ASK 127.0.0.1:5432 | tee -a checks | grep -v Error"
        health-interval = "20s"
        health-timeout = "20s"
        health-successes = 1
        """
    slow = folder_on(roots_host, "slow", text)
    up, checks = slow.start("up", "-d"), slow.path / "checks"
    assert wait_until(lambda: checks.exists() and checks.read_text().split(), lambda: str(up))[0] == REFUSED
    (slow.path / "gate").touch()
    assert up.wait() == 0
    assert "warning" not in up.errors()


def test_a_listener_of_the_kernel_generator_is_not_the_machines(folder_on, roots_host, python):
    need_hooks()
    folder_on(roots_host, "empty")  # installs part.py
    serve = ["setpriv", "--reuid", "65534", python, "-S", roots_host.base / "part.py", "serve", "0.0.0.0:8000"]
    server = roots_host.run(serve, name="k", options=KERNEL, env={"EVENTS": os.devnull}, user=modes.MYSELF)
    roots_host.wait_service("k")
    listeners = roots_host.namespace.do("ss", "-Hltnp").splitlines()
    (port,) = {int(line.split()[3].rpartition(":")[2]) for line in listeners if f"pid={server.pid}," in line}
    # The listener shares its port with the worker's backstop, and a hash of the address chooses between them.
    targets = [f"127.0.0.{number}:{port}" for number in range(1, 17)]
    assert ask(roots_host, python, *targets, options=["--host-port", "all"]) == [REFUSED] * len(targets)
    rules = [row["rule"] for row in roots_host.cli("flows", "-o", "json") if row["port"] == port]
    assert {"leads to a program under AppSwitch" in text for text in rules} == {True}


@pytest.mark.security
def test_no_port_of_a_cluster_member_is_reached(appswitch_command, python):
    need_hooks()
    with closing(Hosts(1, appswitch_command, mode=modes.MODES[0])) as lab:
        host = lab[0]
        lab.up()
        with closing(Folder(host, python, "other", '[web]\nrun = "SERVE 0.0.0.0:80"\nopen = "8080:80"\n')) as other:
            other.app("up", "-d")
            env = {"EVENTS": os.devnull}
            host.run([python, "-S", host.base / "part.py", "serve", "0.0.0.0:80"], name="k", options=KERNEL, env=env)
            host.wait_service("k")
            ports = {line.split()[3].rpartition(":")[2] for line in host.namespace.do("ss", "-Hltn").splitlines()}
            targets = [f"127.0.0.1:{port}" for port in ports]
            assert ask(host, python, *targets, options=["--host-port", "all"]) == [REFUSED] * len(ports)
