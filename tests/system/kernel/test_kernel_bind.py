"""bind() under the kernel generator, whose TCP sockets are not really bound to their addresses."""

import json
import os
import signal
from contextlib import closing
from pathlib import Path

import pytest

from support.hosts import Hosts
from support.program import wait_until
from system.kernel.using import await_transport, connect_from, need_hooks, real_port

pytestmark = pytest.mark.slow

#: Gives the outcomes of two bind() and two listen() calls on one port, for each pair of addresses and options.
_CONFLICTS = """
import itertools, json
from socket import *

def attempt(function, *arguments):
    try:
        return function(*arguments)
    except OSError as error:
        return error.errno

def new(address, option):
    sock = socket(AF_INET6 if ":" in address else AF_INET)
    sock.setsockopt(SOL_SOCKET, option, 1)
    return sock

seen, ports = {}, itertools.count(2000)
addresses = [("127.0.0.1", "127.0.0.1"), ("127.0.0.1", "127.0.0.2"), ("0.0.0.0", "127.0.0.2"), ("::", "127.0.0.1")]
options = (SO_KEEPALIVE, SO_REUSEADDR, SO_REUSEPORT)
for (here, there), one, two in itertools.product(addresses, options, options):
    with new(here, one) as first, new(there, two) as second:
        first.bind((here, port := next(ports)))
        steps = [attempt(second.bind, (there, port)), attempt(first.bind, (here, port))]
        if steps[0] is None:
            steps += [attempt(first.listen), attempt(second.listen)]
        seen[f"{here} {one} {there} {two}"] = steps
with socket() as first, new("", SO_REUSEADDR) as second:
    first.bind(("", 0))
    first.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
    seen["an option that is set later"] = attempt(second.bind, first.getsockname())
with socket() as free:
    free.setsockopt(IPPROTO_IP, 15, 1)
    seen["IP_FREEBIND"] = attempt(free.bind, ("10.99.0.1", 80))
with socket() as late, create_server(("127.0.0.1", 0)) as server:
    late.setsockopt(IPPROTO_IP, 24, 1)
    late.bind(("127.0.0.2", 0))
    seen["no port"] = [late.getsockname(), late.connect(server.getsockname()), late.getsockname()[1] > 0]
print(json.dumps(seen, indent=0))
"""


@pytest.fixture(scope="module")
def pair(appswitch_command):
    need_hooks()
    with closing(Hosts(2, appswitch_command)) as lab:
        lab.up("--workers", "1")
        yield lab


@pytest.mark.extended
def test_ports_conflict_as_natively(pair, kernel_on):
    program = kernel_on(pair[0])
    command = [program("sys.executable"), "-c", _CONFLICTS]
    assert program(f"subprocess.check_output({command}, text=True)") == pair[0].namespace.do(*command)


@pytest.mark.extended
@pytest.mark.parametrize("file", ["binding.py", "listed.py"])
def test_scenes_are_as_natively(pair, kernel_on, file):
    program = kernel_on(pair[0])
    command = [program("sys.executable"), str(Path(__file__).parents[1] / "trap/scenes" / file)]
    natively = pair[0].namespace.do("unshare", "-n", "sh", "-c", 'ip link set lo up && exec "$@"', "-", *command)
    assert json.loads(program(f"subprocess.check_output({command}, text=True)")) == json.loads(natively)


def test_the_addresses_of_a_closed_connection_are_free(pair, kernel_on):
    program = kernel_on(pair[0])
    program("web = listen(80)")
    for ending in ("sock.close()", "take(web)[0].close(); sock.recv(1); sock.close()", "sock.close()"):
        program("sock = call('127.0.0.1', 80, bind=('', 4000))")
        program(ending)
        program("web.close(); web = listen(80)")


@pytest.mark.extended
def test_a_port_is_reserved_until_the_last_descriptor_is_closed(pair, kernel_on):
    host, again = pair[0], "socket().bind(('', 4000))"
    program = kernel_on(host, "web")
    program("lock = socket(); lock.bind(('', 4000)); [socket().bind(('', port)) for port in range(5000, 5200)]")
    assert program.errno(again) == "EADDRINUSE"
    assert kernel_on(host, "web").errno(again) is None, "instances of one name share their ports"
    program("child = subprocess.Popen('cat', stdin=subprocess.PIPE, pass_fds=[lock.fileno()]); lock.close()")
    assert program.errno(again) == "EADDRINUSE"
    os.kill(before := host.role("worker-0"), signal.SIGKILL)
    wait_until(lambda: host.role("worker-0") not in (0, before), lambda: "a successor")
    assert program.errno(again) == "EADDRINUSE"
    program("child.communicate()")
    assert program.errno(again) is None

    program("web = listen(80); sock = call('127.0.0.1', 80, bind=('', 4000)); taken, _ = take(web); web.close()")
    assert program.errno(again) == "EADDRINUSE"
    program("sock.close()")
    assert (program.errno(again), program.errno("listen(80)")) == (None, None)


@pytest.mark.extended
def test_an_ephemeral_port_is_not_a_reserved_one(pair, kernel_on):
    program = kernel_on(pair[0])
    program("socks = {port: socket() for port in range(40000, 40500)}; [socks[n].bind(('', n)) for n in socks]")
    program("def ephemeral():\n with socket() as sock: sock.bind(('', 0)); return sock.getsockname()[1]")
    assert not program("[port for _ in range(300) if (port := ephemeral()) in socks]")


@pytest.mark.extended
def test_the_bound_address_is_the_source(pair, kernel_on, udp_on):
    one, two = pair
    client = kernel_on(one, "me", ip="10.9.0.1")
    client("def source(host, port, bound):\n global sock; sock = call(host, port, AF_INET, (bound, 0))")
    servers = [client, udp_on(one, "me", ip="10.9.0.1"), kernel_on(two, "me", ip="10.9.0.1")]
    servers += [udp_on(two, "me", ip="10.9.0.1"), kernel_on(one, "other", ip="10.9.0.2")]
    for port, server in enumerate(servers, 80):
        server(f"web = listen({port}, backlog=512)")
        one.wait_service("other" if port == 84 else "me", port)
    await_transport(one, client, "127.0.0.1", "kernel", 82)
    for port, host, bound, seen in (
        *((port, "127.0.0.1", "127.0.0.2", "127.0.0.2") for port in range(80, 84)),
        *((port, "10.9.0.1", "127.0.0.2", "127.0.0.2" if port < 82 else "10.9.0.1") for port in range(80, 84)),
        *((port, "127.0.0.1", "10.9.0.1", "10.9.0.1" if port < 82 else "127.0.0.1") for port in range(80, 84)),
        (84, "10.9.0.2", "127.0.0.2", "10.9.0.1"),  # another identity must not take the client for itself
    ):
        client(f"source({host!r}, {port}, {bound!r}); sock.send(b'!')")
        servers[port - 80]("while (taken := take(web)) and taken[0].recv(1) != b'!': pass")
        assert servers[port - 80]("taken[1]") == [seen, client("sock.getsockname()[1]")], (port, host, bound)


def test_an_address_of_another_identity_is_never_the_source(pair, kernel_on):
    program = kernel_on(pair[0], "me", ip="10.9.0.1")
    program("web = listen(80); sock = socket(); sock.setsockopt(IPPROTO_IP, 15, 1); sock.bind(('10.9.0.7', 0))")
    assert program("sock.connect(('10.9.0.1', 80)) or take(web)[1][0]") == "10.9.0.1"


@pytest.mark.extended
def test_one_bound_port_connects_to_several_servers(pair, kernel_on, udp_on):
    client = kernel_on(pair[0], ip="10.9.1.9")
    client("own = listen(20, reuse=SO_REUSEPORT); socks = []")
    places = [(make, host) for make in (kernel_on, udp_on) for host in pair]
    for number, (make, host) in enumerate(places, 1):
        server = make(host, f"s{number}", ip=f"10.9.1.{number}")
        server("web = listen(80)")
        pair[0].wait_service(f"s{number}")
        client("socks.append(sock := socket()); sock.setsockopt(SOL_SOCKET, SO_REUSEPORT, 1); sock.bind(('', 20))")
        wait_until(lambda: client(f"sock.connect_ex(('10.9.1.{number}', 80))") == 0, pair[0].describe)  # noqa: B023
        assert server("(taken := take(web))[1]") == ["10.9.1.9", 20]


def test_the_programs_own_link_local_address(pair, kernel_on):
    program = kernel_on(pair[0], "me")
    program("at = lambda port: ('fe80::1', port, 0, if_nametoindex('as0'))")
    assert program.errno("socket(AF_INET6).bind(('fe80::1', 80))") == "EINVAL"
    assert program.errno("socket(AF_INET6).connect(at(80))") == "ECONNREFUSED"
    program("web = socket(AF_INET6); web.bind(at(80))")
    assert program.errno("socket(AF_INET6).bind(at(80))") == "EADDRINUSE"
    program("web.listen(); wildcard = listen(81, '::')")
    for listener, port in (("web", 80), ("wildcard", 81)):
        program(f"sock = socket(AF_INET6); sock.connect(at({port})); taken, _ = take({listener})")
        assert program("story(taken)") == program("story(sock)")[::-1]
        assert program("story(taken)") == [["fe80::1", port], ["fe80::1", program("sock.getsockname()[1]")]]
    assert program("outcome('::1', 80)") == "ECONNREFUSED"


def test_the_link_local_address_has_the_scope_of_loopback(pair, kernel_on):
    program = kernel_on(pair[0], "scoped", options=["--user", "64123:64123"])
    program("at = lambda port, device='lo': ('fe80::1', port, 0, if_nametoindex(device))")
    assert program("next(device for device, address in getifaddrs() if address.startswith('fe80::1'))") == "lo"
    program("web = socket(AF_INET6); web.bind(at(80))")
    assert program("web.getsockname() == at(80)")
    program("web.listen(); wildcard = listen(81, '::')")
    assert program("web.getsockname() == at(80)")
    for device in ("lo", "as0"):
        assert program.errno(f"socket(AF_INET6).bind(at(80, {device!r}))") == "EADDRINUSE"
    for listener, port in (("web", 80), ("wildcard", 81)):
        program(f"sock = socket(AF_INET6); sock.connect(at({port})); taken, peer = {listener}.accept()")
        assert program(f"sock.getpeername() == taken.getsockname() == at({port})")
        assert program("sock.getsockname() == taken.getpeername() == peer == at(peer[1])")
        assert program("sock.send(b'a') and taken.send(taken.recv(1)) and sock.recv(1) == b'a'")
    assert (
        connect_from(pair[1].namespace, pair[0].address, real_port(pair[0], program, "web")) is ConnectionRefusedError
    )
    program("datagrams = socket(AF_INET6, SOCK_DGRAM); datagrams.bind(at(82)); datagrams.sendto(b'x', at(82))")
    assert program("datagrams.recvfrom(1)[1] == at(82)")


@pytest.mark.extended
def test_a_socket_that_has_reported_its_scope_reaches_other_hosts(pair, kernel_on):
    client, server = kernel_on(pair[0], ip="10.9.2.1"), kernel_on(pair[1], "far", ip="10.9.2.2")
    server("web = listen(81); probed = listen(80, backlog=512)")
    pair[0].wait_service("far", 81)
    await_transport(pair[0], client, "10.9.2.2", "kernel")
    client("sock = socket(AF_INET6); sock.settimeout(20); sock.bind(('fe80::1', 0, 0, 1)); sock.getsockname()")
    client("sock.connect(('::ffff:10.9.2.2', 81)); sock.sendall(b'x')")
    assert server("take(web)[0].recv(1).decode()") == "x"
