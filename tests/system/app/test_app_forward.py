"""`run --forward`: a program's ports at the machine's localhost, for its own user."""

import os
import signal
import socket
from contextlib import ExitStack, closing
from functools import partial

import pytest

from support import modes
from support.hosts import Host
from support.program import DEADLINE, wait_until
from system.app.fixtures import folder_on
from system.service.acting import start_actor
from system.service.killing import kill
from system.service.sharing import actor_file

__all__ = ["actor_file", "folder_on"]

pytestmark = [pytest.mark.slow, pytest.mark.not_in("secure", reason="has one host")]

FORWARD = "--forward"
USER, OTHER = modes.ORDINARY, modes.Person(65534, 65534)
REFUSED = "refused"


@pytest.fixture(scope="module")
def host(appswitch_command):
    """Root's switch, which serves several users."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    with closing(Host(1, modes.MODES[2], appswitch_command)) as host:
        host.up("--workers", "2")
        yield host


@pytest.fixture
def start(host, actor_file, python):
    with ExitStack() as stack:

        def start(*options, **keywords):
            actor = start_actor(host, actor_file.parent, python, options=options, **keywords)
            return stack.enter_context(closing(actor))

        yield start


def request(host, port, address="127.0.0.1", name="localhost", user=USER):
    """Send a request from the machine. Return the socket, or None if the port is closed."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = host.namespace.call(lambda: socket.socket(family))
    os.fchown(sock.fileno(), user.uid, -1)
    sock.settimeout(DEADLINE)
    try:
        sock.connect((address, port))
        sock.sendall(f"GET / HTTP/1.1\r\nHost: {name}\r\n\r\n".encode())
    except ConnectionError:
        sock.close()
        return None
    return sock


def reaches(host, actor, port, **keywords):
    """Return True once the actor's listener `server` has received a request from the machine."""
    with request(host, port, **keywords):
        return actor("take(server)[0].recv(3).decode()") == "GET"


def status(host, port, **keywords):
    """Return the status with which the switch itself answers, or REFUSED."""
    if (sock := request(host, port, **keywords)) is None:
        return REFUSED
    with sock:
        try:
            return sock.recv(12)[-3:].decode()
        except ConnectionResetError:
            return "reset"


def wait_closed(host, port):
    """Wait without connecting, because a client would make the switch look at the listener."""
    wait_until(lambda: f":{port:04X} 00000000:0000 0A" not in host.namespace.do("cat", "/proc/net/tcp"), lambda: "it")


@pytest.mark.parametrize("generator", ["seccomp", "ptrace"])
def test_a_port_is_open_from_listen_to_close_for_the_same_user(host, start, generator):
    actor = start(FORWARD, "--generator", generator)
    for bound in ("127.0.0.1", "::1", "0.0.0.0", "::"):
        actor(f"server = listen(0, {bound!r})")
        port = actor("server.getsockname()[1]")
        assert reaches(host, actor, port)
        assert reaches(host, actor, port, address="::1", name="dev.example")
        assert [status(host, port, user=user) for user in (OTHER, modes.MYSELF)] == ["404", "404"]
        assert status(host, port, user=OTHER, name="dev.example") == "404"
        assert host.services(port=port)[0]["published"] == [f"127.0.0.1:{port}", f"[::1]:{port}"]
        actor("server.close()")
        wait_closed(host, port)
    plain = start()
    plain("server = listen(4000)")
    assert status(host, 4000) == REFUSED


def test_a_random_port_is_free_on_the_machine(host, start):
    actor = start(FORWARD, user=modes.MYSELF)  # root may narrow the program's range
    with ExitStack() as stack:
        for port in range(61001, 61020):
            stack.enter_context(host.namespace.call(partial(socket.create_server, ("127.0.0.1", port))))
        actor("os.write(os.open('/proc/sys/net/ipv4/ip_local_port_range', os.O_WRONLY), b'61001 61020')")
        for _ in range(5):
            actor("server = socket(); server.bind(('127.0.0.1', 0))")
            assert actor("server.getsockname()[1]") == 61020


def test_listen_waits_for_the_port(host, start):
    actor = start(FORWARD)
    actor("1")
    os.kill(supervisor := host.role("supervisor"), signal.SIGSTOP)
    try:
        actor.begin("server = listen(4001)")
        assert actor.still_busy(0.2)
    finally:
        os.kill(supervisor, signal.SIGCONT)
    actor.end()
    assert reaches(host, actor, 4001)


def test_an_unavailable_port_is_reported_and_left_alone(host, start):
    actor = start(FORWARD, "--expose", "4003", name="busy")
    with host.namespace.call(lambda: socket.create_server(("::1", 4002), family=socket.AF_INET6)):
        actor("held = [listen(port) for port in (4002, 80, 4003)]")
    actor("server = listen(4004)")
    assert (status(host, 4002), status(host, 80)) == (REFUSED, REFUSED)
    in_use, privileged = actor.program.errors().splitlines()
    assert "port 4002 is not forwarded to this machine's localhost, because it is in use" in in_use
    assert "port 80 is not forwarded to this machine's localhost, because it requires root" in privileged
    wait_until(lambda: "is not forwarded" in host.cli("ps"), lambda: "the problem in `ps`")
    refused = host.check(["true"], name="late", options=["--expose", "4004"], status=125)
    assert "port 4004 of this host is forwarded to busy" in refused.stderr


def test_each_user_reaches_their_first_program(host, start):
    first, second, foreign = start(FORWARD), start(FORWARD), start(FORWARD, user=OTHER)
    for actor in (first, second, foreign):
        actor("server = listen(4005)")
    assert reaches(host, first, 4005)
    assert reaches(host, foreign, 4005, user=OTHER)
    assert "another of your programs has it" in second.program.errors()
    first.close()
    wait_until(lambda: all(row["published"] for row in host.services(port=4005)), lambda: "the port to pass on")
    assert reaches(host, second, 4005)


@pytest.mark.extended
def test_an_application_and_links_come_first(host, start, folder_on):
    def is_forwarded():
        return any("127.0.0.1:4006" in row["published"] for row in host.services(port=4006))

    actor, linked = start(FORWARD), start("--open", "4006", name="linked")
    for each in (actor, linked):
        each("server = listen(4006)")
    assert reaches(host, actor, 4006)
    assert reaches(host, linked, 4006, name="linked.localhost")
    assert status(host, 4006, name="mistyped.localhost") == "404"
    shop = folder_on(host, "shop", '[web]\nrun = "sleep 1000"\nopen = 4006\nready = "start"')
    shop.app("up", "-d")
    assert (status(host, 4006), is_forwarded()) == ("503", False)
    shop.app("down")
    wait_until(is_forwarded, lambda: "the port to return")
    assert reaches(host, actor, 4006)


@pytest.mark.security
def test_no_program_gets_in_through_the_machines_port(host, start, actor_file):
    start(FORWARD, name="private")("server = listen(4007, '127.0.0.1')")
    options = "--sandbox", "--read", str(actor_file), FORWARD, "--host-port", "all", "--egress", "allow"
    sandboxed = start(*options, env={"HOME": "/home/elsewhere"})
    sandboxed("1")  # it has started
    addresses = ("127.0.0.1", "::1", "0.0.0.0", "::ffff:127.0.0.1")
    assert {sandboxed(f"outcome_of(lambda: bool(call({each!r}, 4007)))") for each in addresses} == {"ECONNREFUSED"}
    sandboxed("server = listen(4008, '127.0.0.1')")
    assert reaches(host, sandboxed, 4008)


@pytest.mark.extended
def test_ports_survive_restarts_and_an_upgrade(host, start):
    actor = start(FORWARD)
    actor("server = listen(4009)")
    kill(host, "worker-0", "worker-1")
    assert reaches(host, actor, 4009)
    host.cli("up", "--upgrade")
    assert reaches(host, actor, 4009)
    host.cli("down", "--force")
    host.up("--workers", "2")
    assert reaches(host, actor, 4009)
    actor("server.close()")
    wait_closed(host, 4009)


def test_the_kernel_generator_and_applications_refuse_it(host):
    for options, reason in (("--generator=kernel", "--generator kernel"), ("--tag=app.file=1", "app focus")):
        assert reason in host.check(["true"], options=[FORWARD, options], status=125).stderr
