"""What bind() means under the seccomp and ptrace generators, and how a program's connections to itself are listed."""

import os
import subprocess
from collections.abc import Callable

import pytest

from support.needs import need
from support.program import DEADLINE
from support.switch import Switch
from system.service.acting import Actor
from system.service.sharing import actor, actor_file, idle, shared, shared_mode

__all__ = ["actor", "actor_file", "idle", "shared", "shared_mode"]

Start = Callable[..., Actor]
SERVER, CLIENT = "100.64.8.1", "100.64.8.2"
PTRACE = pytest.param(("--generator", "ptrace"), id="ptrace", marks=pytest.mark.slow)
UNIX, TCP = pytest.param(("--transport", "unix"), id="unix"), pytest.param(("--transport", "tcp"), id="tcp")
DEFAULT = pytest.param((), id="default")

HELPERS = """
def dial(source, server, reuse=SO_REUSEADDR):
    sock = socket(family_of(server[0]))
    sock.setsockopt(SOL_SOCKET, reuse, 1)
    sock.bind(source)
    return sock, outcome_of(lambda: sock.connect(server))

def scopes(address, interface, host):
    scope, server, client = if_nametoindex(interface), socket(AF_INET6), socket(AF_INET6)
    server.bind((host, 0, 0, scope))
    server.listen()
    client.connect((address, server.getsockname()[1], 0, scope))
    accepted, peer = take(server)
    names = [peer, client.getsockname(), client.getpeername(), accepted.getsockname(), accepted.getpeername()]
    names += [server.getsockname()] if host == address else []
    return sorted({(name[0].partition("%")[0], name[3] == scope) for name in names})
"""


@pytest.mark.parametrize("options", [DEFAULT, PTRACE])
def test_connections_to_itself_are_listed(
    shared: Switch, compare: Callable[..., None], options: tuple[str, ...]
) -> None:
    need("ss")
    compare(shared, "listed.py", options=options)


@pytest.mark.parametrize("options", [DEFAULT, UNIX, PTRACE])
@pytest.mark.extended
def test_bound_clients_are_as_natively(shared: Switch, compare: Callable[..., None], options: tuple[str, ...]) -> None:
    compare(shared, "binding.py", options=options)


@pytest.mark.parametrize("options", [UNIX, TCP])
@pytest.mark.slow
def test_one_port_connects_to_several_programs(actor: Start, options: tuple[str, ...]) -> None:
    server, sibling, client = actor(ip=SERVER), actor(ip=CLIENT), actor(ip=CLIENT, options=options)
    client(HELPERS)
    server("ports = [listen(80), listen(81), listen(82, '::', only6=0)]")
    sibling("ports = [listen(80, '::1'), listen(81, '::1')]")
    for program, host, source, ports in ((server, SERVER, CLIENT, (80, 81, 82)), (sibling, "::1", "::1", (80, 81))):
        client(f"calls = [dial(({source!r}, 20), ({host!r}, port)) for port in (*{ports}, 80)]")
        assert client("[error for _, error in calls]") == [*(None for _ in ports), "EADDRNOTAVAIL"]
        client("for sock, _ in calls[:-1]: sock.sendall(str(sock.getpeername()[1]).encode())")
        seen = program("[(sock.recv(9).decode(), peer[1]) for sock, peer in map(take, ports)]")
        assert seen == [[str(port), 20] for port in ports]
        client("calls[0][0].close()")
        assert client(f"dial(({source!r}, 20), ({host!r}, 80))[1]") is None


@pytest.mark.parametrize("options", [UNIX, TCP])
@pytest.mark.slow
def test_a_client_that_is_bound_to_its_interface_reaches_other_programs(actor: Start, options: tuple[str, ...]) -> None:
    server, sibling, client = actor(ip=SERVER), actor(ip=CLIENT), actor(ip=CLIENT, options=options)
    server("listener = listen(80)")
    client(f"sock = socket(); sock.setsockopt(SOL_SOCKET, SO_BINDTODEVICE, b'as0'); sock.connect(({SERVER!r}, 80))")
    assert server("take(listener)[1][0]") == CLIENT
    sibling("listener = listen(80, '::')")
    client("here = 0, if_nametoindex('as0'); sock = socket(AF_INET6); sock.bind(('fe80::1', 0, *here))")
    client("sock.connect(('fe80::1', 80, *here)); sock.sendall(b'x')")
    assert sibling("(taken := take(listener))[0].recv(1).decode(), taken[1][3] == if_nametoindex('as0')") == ["x", True]


@pytest.mark.parametrize("options", [DEFAULT, UNIX])
def test_ports_can_be_bound_again_without_so_reuseaddr(actor: Start, options: tuple[str, ...]) -> None:
    program = actor(options=options)
    for _ in range(3):
        program("server = listen(80); kept = call('127.0.0.1', 80), take(server)")
        for first, second in (("accepted", "client"), ("client", "accepted")):  # the first is left in TIME_WAIT
            program("client = call('127.0.0.1', 80, bind=('127.0.0.1', 2000)); accepted = take(server)[0]")
            program(f"{first}.close(); {second}.recv(1); {second}.close()")
        assert program.errno("listen(80)") == "EADDRINUSE"
        program("server.close()")


@pytest.mark.parametrize("options", [DEFAULT, UNIX, PTRACE])
@pytest.mark.slow
def test_the_own_link_local_address_has_its_scope(actor: Start, options: tuple[str, ...]) -> None:
    program = actor(options=options)
    program(HELPERS)
    for host in ("fe80::1", "::"):
        assert program(f"scopes('fe80::1', 'as0', {host!r})") == [["fe80::1", True]]
    assert program.errno("socket(AF_INET6).connect(('fe80::1', 80))") == "EINVAL"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can add an address to a program's namespace")
@pytest.mark.slow
def test_added_link_local_addresses_have_their_scope(actor: Start) -> None:
    program = actor()
    program(HELPERS)
    for address, interface in (("fe80::1", "lo"), ("fe80::7", "lo"), ("fe80::8", "as0")):
        add = [need("ip"), "address", "add", f"{address}/64", "dev", interface, "nodad"]
        subprocess.run([need("nsenter"), "-n", "-t", str(program.pid), *add], check=True)
        for host in (address, "::"):
            assert program(f"scopes({address!r}, {interface!r}, {host!r})") == [[address, True]]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can enter a program's namespace")
@pytest.mark.security
def test_only_the_switchs_connections_reach_the_programs_port(actor: Start, python: str) -> None:
    program = actor()
    program("server = listen(80); server.setblocking(False)")
    script = "import socket; s = socket.create_connection(('127.0.0.1', 80)); print(flush=True); assert not s.recv(1)"
    command = [need("nsenter"), "-n", "-t", str(program.pid), python, "-S", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as stranger:
        try:
            stranger.stdout.readline()
            assert program.errno("server.accept()") == "EAGAIN"
            program("client = call('127.0.0.1', 80); client.sendall(b'own'); accepted = take(server)[0]")
            assert program("accepted.recv(9).decode()") == "own"
            assert program.errno("server.accept()") == "EAGAIN"
            assert stranger.wait(DEADLINE) == 0
        finally:
            stranger.kill()
