"""UDP over loopback between the programs of one virtual IP: one port space, as if all were on one host of their own."""

import os
import signal
import subprocess
from collections.abc import Callable

import pytest

from appswitch.features.containers.supervisor import firewall
from appswitch.linux import features
from support import modes
from support.needs import need
from support.program import wait_until
from support.switch import Switch
from system.service.acting import Actor, source
from system.service.loads import roles, status
from system.service.udp import HELP
from system.service.udp_batches import BATCHES, KINDS

pytestmark = pytest.mark.slow

Start = Callable[..., Actor]

MORE = source("udp_server")


def equip(started: Actor) -> Actor:
    started(HELP + MORE + BATCHES)
    return started


@pytest.fixture
def udp_actor(actor: Start) -> Start:
    """Starts actors that know the functions above."""
    return lambda name=None, **keywords: equip(actor(name, **keywords))


def rules(actor: Actor) -> str:
    """Return the nftables rules of its namespace."""
    as_user = [] if os.geteuid() == 0 else ["-U", "--preserve-credentials"]
    command = ["nsenter", "-t", str(actor.pid), "-n", *as_user, need("nft"), "list", "ruleset"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


@pytest.mark.extended
@pytest.mark.parametrize("ip", ["10.41.1.1", "2001:db8:41::1"], ids=["v4", "v6"])
def test_loopback_and_the_virtual_ip_reach_the_others(udp_actor: Start, ip: str) -> None:
    server, client = udp_actor(ip=ip), udp_actor(ip=ip)
    server("kept = server(4100), server(4106, '::'), server(4101, '127.0.0.1')")
    reached = [("127.0.0.1", 4100), ("localhost", 4100), ("127.0.0.1", 4101), ("127.0.0.1", 4106), (ip, 4106)]
    for host, port in reached if ":" in ip else [*reached, (ip, 4100)]:
        assert client(f"ask('{host}', {port})") == "?!"
        assert server(f"ask('{host}', {port})") == "?!"
    for host, port in (("127.0.0.1", 4102), (ip, 4101), ("::1", 4100), ("127.0.0.2", 4101)):
        assert client(f"ask('{host}', {port})") == "ECONNREFUSED"
    # Not connected, and bound beforehand: what answers is what was asked.
    for own in ("", "'127.0.0.1'"):
        client(f"u = udp({'0, ' * bool(own)}{own}); u.sendto(b'x', ('127.0.0.1', 4100)); data, who = u.recvfrom(100)")
        assert client("[data.decode(), *who]") == ["x!", "127.0.0.1", 4100]
    # All lengths, and one that goes on for long.
    client("c = udp(); c.connect(('127.0.0.1', 4100)); named = udp(4107); named.connect(('127.0.0.1', 4100))")
    for size in (0, 1400, 60000):
        assert client(f"len(talk(c, bytes({size})))") == size + 1
    for sock in ("c", "named"):
        assert client(f"[i for i in range(50) if talk({sock}, b'%d' % i) != f'{{i}}!']") == []


def test_clients_are_shown_as_over_loopback(udp_actor: Start) -> None:
    one, two = udp_actor(ip="10.41.2.1"), udp_actor(ip="10.41.2.1")
    # Ports that were named are the same for all, whoever begins; and of sockets that were connected before.
    two("c = udp(4201); c.connect(('127.0.0.1', 4200))")
    one("s = udp(4200)")
    two("c.send(b'hello')")
    assert one("data, peer = s.recvfrom(100)") is None
    assert one("[data.decode(), *peer]") == ["hello", "127.0.0.1", 4201]
    one("s.sendto(b'answer', peer)")
    assert two("c.recv(100).decode()") == "answer"
    # A port that the kernel chose is shown as it is, too.
    two("u = udp(); u.sendto(b'?', ('10.41.2.1', 4200))")
    assert one("data, peer = s.recvfrom(100)") is None
    assert one("peer[0]") == "10.41.2.1"
    assert one("peer[1]") == two("u.getsockname()[1]")
    one("s.sendto(b'from here', peer); t = udp(); t.sendto(b'from there', peer)")
    two("heard = dict(u.recvfrom(100)[::-1] for _ in range(2))")
    assert two("heard['10.41.2.1', 4200].decode()") == "from here"
    two("other = next(who for who in heard if who[1] != 4200)")
    assert two("[heard[other].decode(), other[0]]") == ["from there", "10.41.2.1"]
    two("u.sendto(b'and back', other)")
    assert one("t.recv(100).decode()") == "and back"


def test_a_programs_own_sockets_come_first(udp_actor: Start) -> None:
    one, two, three = (udp_actor(ip="10.41.3.1") for _ in range(3))
    one("s = server(4300, word=' one')")
    two("s = server(4300, word=' two')")
    assert [actor("ask('127.0.0.1', 4300)") for actor in (one, two)] == ["? one", "? two"]
    assert sorted(three("ask_from_new_port('127.0.0.1', 4300)") for _ in range(4)) == ["? one"] * 2 + ["? two"] * 2
    # One that binds the port itself finds its own, and the others' as soon as it has closed that.
    for _ in range(5):
        three("s = udp(4300); c = udp(); c.sendto(b'own', ('127.0.0.1', 4300))")
        assert three("s.recv(100).decode()") == "own"
        three("s.close()")
        assert three("ask('127.0.0.1', 4300)") in ("? one", "? two")


def test_a_port_is_reached_as_soon_as_it_is_bound(udp_actor: Start) -> None:
    server, client = udp_actor(ip="10.41.4.1"), udp_actor(ip="10.41.4.1")
    for port in range(4400, 4425):
        server(f"s = udp({port})")
        client(f"c = udp(); c.connect(('127.0.0.1', {port})); c.send(b'{port}')")
        assert server("s.recv(100).decode()") == str(port)
        server("s.close()")
        assert client(f"ask('127.0.0.1', {port})") == "ECONNREFUSED"
    server("a = udp(4450)")
    assert server.errno("udp(4450)") == "EADDRINUSE"
    assert server.errno("udp(4451, '10.41.4.2')") == "EADDRNOTAVAIL"
    # What failed has no consequences.
    client("s = server(4451)")
    wait_until(lambda: server("ask('127.0.0.1', 4451)") == "?!", lambda: "the port that could not be bound")


@pytest.mark.security
def test_policy_is_checked(udp_actor: Start) -> None:
    server = udp_actor(ip="10.41.5.1", tags=["group=a"])
    server("s = server(4500)")
    friend, stranger = udp_actor(ip="10.41.5.1", tags=["group=a"]), udp_actor(ip="10.41.5.1", tags=["group=b"])
    assert friend("ask('127.0.0.1', 4500)") == "?!"
    assert stranger("ask('127.0.0.1', 4500)") == "EHOSTUNREACH"
    assert udp_actor(ip="10.41.5.2")("ask('127.0.0.1', 4500)") == "ECONNREFUSED"


def test_a_lone_program_has_no_rules(udp_actor: Start) -> None:
    alone = udp_actor(ip="10.41.6.1")
    alone("s = server(4600)")
    assert alone("ask('127.0.0.1', 4600)") == "?!"
    assert rules(alone) == ""
    other = udp_actor(ip="10.41.6.1")
    assert other("ask('127.0.0.1', 4600)") == "?!"
    assert "ip daddr 127.0.0.0/8 dup to" in rules(alone)
    if os.geteuid() == 0:  # in a container, they must not count as its firewall
        assert not firewall.has_rules_at(f"/proc/{alone.pid}/ns/net")


@pytest.mark.parametrize(("sending", "taking"), [("tap-vnet", "packet-vnet"), ("packet", "tap")])
def test_batches(actor: Start, sending: str, taking: str) -> None:
    server, client = (
        equip(actor(ip="10.41.7.1", env={features.ENVIRONMENT: KINDS[kind].without})) for kind in (taking, sending)
    )
    server("s = udp(4700)")
    client("c = udp(); c.connect(('127.0.0.1', 4700)); c.setsockopt(IPPROTO_UDP, SEGMENT, 1000)")
    client("c.send(batch(9, 1000, 500))")
    found = server("heard(s, 9500)")
    assert sum(length for length, *_ in found) == 9500
    assert (found[0][1], found[-1][2]) == ("A", "z")


@pytest.mark.extended
def test_loopback_survives_deaths_of_the_switchs_processes(switch: Switch, own_actor: Start) -> None:
    server, client = (equip(own_actor(ip="10.41.8.1")) for _ in range(2))
    server("s = server(4800, '::')")
    for restarts, role in enumerate(("relay", "worker-0", "supervisor"), 1):
        assert client("ask('127.0.0.1', 4800)") == "?!"
        pid = next(process["pid"] for process in status(switch)["processes"] if process["role"] == role)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: status(switch)["restarts"] == restarts, lambda: f"another {role}")  # noqa: B023
        wait_until(lambda: client("ask('::1', 4800)") == "?!", lambda: "an answer")
    server("t = server(4802)")
    assert client("ask('127.0.0.1', 4802)") == "?!"


@pytest.mark.extended
def test_a_programs_own_sockets_need_no_relay(switch: Switch, own_actor: Start) -> None:
    program, _ = (equip(own_actor(ip="10.41.9.1")) for _ in range(2))
    pid = roles(switch)["relay"]
    os.kill(pid, signal.SIGSTOP)
    try:
        program("s = server(0, '::')")
        for host in ("127.0.0.1", "::1", "10.41.9.1"):
            assert program(f"ask('{host}', s.getsockname()[1])") == "?!"
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.extended
@pytest.mark.parametrize("mode", modes.possible()[:1], ids=str)
def test_a_program_starts_even_if_the_relay_hangs(switch: Switch, own_actor: Start) -> None:
    first = equip(own_actor(ip="10.41.10.1"))
    pid = roles(switch)["relay"]
    os.kill(pid, signal.SIGSTOP)
    try:
        second = equip(own_actor(ip="10.41.10.1"))
        second("s, t = server(5000), server(40000)")
    finally:
        os.kill(pid, signal.SIGCONT)
    for port in (5000, 40000):
        wait_until(lambda: first(f"ask('127.0.0.1', {port})") == "?!", lambda: "what was bound meanwhile")  # noqa: B023
    assert f"the relay (process {pid}) timed out on program" in (switch.run_dir / "switch.log").read_text()
