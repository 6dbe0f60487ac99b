"""The kernel generator on one host. `make check WHAT=kernels` runs this file, too."""

import os
import re
import socket
import struct
import sys
from collections import Counter
from contextlib import closing

import pytest

from appswitch.linux.isolation import landlock, program_cgroup
from appswitch.linux.process import pidfd
from support import modes
from support.hosts import Hosts
from support.policies import apply, owner, rule
from support.program import DEADLINE, wait_until
from system.kernel.using import (
    KERNEL,
    await_flow,
    connect_from,
    flows,
    group_of,
    need_hooks,
    real_port,
    transport,
    with_checksum,
)

pytestmark = pytest.mark.slow

OUTSIDE = "10.77.0.2"
_IS_MEMBER = (
    "import sys; from appswitch.linux.isolation.program_cgroup import namespace_of, of_group; "
    "print(namespace_of(pid := int(sys.argv[1])) == of_group(pid))"
)


@pytest.fixture(scope="module")
def lab(appswitch_command):
    """The second host has no switch: it is the outside."""
    need_hooks()
    with closing(Hosts(2, appswitch_command)) as made:
        made[0].up("--socket-mode", "0666", "--workers", "2")
        yield made


@pytest.fixture
def host(lab):
    return lab[0]


@pytest.mark.extended
def test_connections_cost_no_trap(host, kernel_on):
    server, client = kernel_on(host, "web", ip="10.9.0.1"), kernel_on(host, ip="10.9.0.2")
    server("web = listen(80, backlog=512)")
    client("sock = call('10.9.0.1', 80, AF_INET)")
    server("taken, peer = take(web)")
    assert server("story(taken)") == client("story(sock)")[::-1] == [["10.9.0.1", 80], server("peer")]
    assert server("peer[0]") == "10.9.0.2"
    listed = {(row["side"], row["local"], row["transport"]) for row in host.cli("ps", "--connections", "-o", "json")}
    assert listed == {("server", "10.9.0.1:80", "kernel"), ("client", f"10.9.0.2:{server('peer[1]')}", "kernel")}
    assert [row["pid"] for row in host.cli("ps", "--port", "80", "-o", "json")] == [server.pid]
    server("greet(web, 'hello')")
    before = host.counters()
    assert client("[hear('10.9.0.1', 80, AF_INET) for _ in range(50)]") == ["hello"] * 50
    assert host.counters()["traps"] == before["traps"]
    wait_until(lambda: sum(row["transport"] == "kernel" for row in flows(host)) == 51, lambda: str(flows(host)))


def test_a_refusal_is_explained_on_standard_error(host, kernel_on):
    program = kernel_on(host, "bgp")
    program("s = socket(); s.setsockopt(IPPROTO_IP, 21, 2)")
    assert program.errno("s.listen()") == "ENOTSUP"
    wait_until(lambda: "cannot enforce IP_MINTTL " in program.program.errors(), lambda: "the explanation")


@pytest.mark.extended
def test_a_listener_is_reached_at_once_and_refused_once_closed(host, kernel_on, udp_on):
    client = kernel_on(host)
    for server in (kernel_on(host, "k", ip="10.9.0.3"), udp_on(host, "s", ip="10.9.0.4")):
        address = server("gethostbyname(gethostname())")
        for port in range(1000, 1010):
            server(f"one = listen({port})")
            client(f"sock = call('{address}', {port}, AF_INET); sock.send(b'?')")
            assert server("take(one)[0].recv(1).decode()") == "?"
    assert client("[(one := listen(0)) and call(*one.getsockname(), AF_INET).close() for _ in range(20)]")
    client("one = listen(99); one.close()")
    assert client("outcome('127.0.0.1', 99, AF_INET)") == "ECONNREFUSED"
    client("one = listen(99); call('127.0.0.1', 99).close(); one.shutdown(SHUT_RDWR); one.listen(1)")
    assert client("call('127.0.0.1', 99).getpeername()") == ["127.0.0.1", 99]
    assert client("outcome('100.64.9.9', 80)") == "EHOSTUNREACH"


@pytest.mark.security
def test_strangers_are_refused_at_the_real_port(lab, host, kernel_on):
    server, client = kernel_on(host, "web"), kernel_on(host, tags=["group=other"])
    server("web = listen(80, '::'); greet(web, 'hello')")
    port = real_port(host, server, "web")
    for option in ("SO_REUSEPORT, 0", "68, 0", "SO_BINDTODEVICE, b'eth0'"):  # 68 detaches the gate
        assert server.errno(f"web.setsockopt(SOL_SOCKET, {option})") == (None if "REUSE" in option else "EPERM")
    for namespace, address in (
        (host.namespace, "127.0.0.1"),
        (host.namespace, "::1"),
        (lab[1].namespace, host.address),
    ):
        assert connect_from(namespace, address, port) is ConnectionRefusedError
    assert client(f"outcome('{host.address}', {port})") == "ECONNREFUSED"
    assert client("outcome('web', 80)") == "EACCES"
    await_flow(host, verdict="denied", rule="client has group other, service has none")
    assert host.cli("denials", "-o", "json")[-1]["service"] == "web"
    for line in host.namespace.do("ss", "-Hltn").splitlines():  # also the ports of the fallback
        found = connect_from(host.namespace, "127.0.0.1", int(line.split()[3].rpartition(":")[2]))
        if found not in (
            ConnectionRefusedError,
            ConnectionResetError,
        ):  # the worker's real port, which resets those without a header
            with found, pytest.raises(ConnectionResetError):
                found.recv(1)


@pytest.mark.security
def test_an_announcement_admits_only_its_own_syn(host, kernel_on):
    program = kernel_on(host)
    program("web = listen(80, backlog=0); first = call('127.0.0.1', 80); waiting, _ = begin_call('127.0.0.1', 80)")
    source, port = program("waiting.getsockname()[1]"), real_port(host, program, "web")
    other = struct.pack("!HHIIBBH4x", source, port, 12345, 0, 5 << 4, 2, 1000)
    with host.namespace.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP)) as raw:
        raw.settimeout(DEADLINE)
        raw.sendto(with_checksum(other, "127.0.0.1", "127.0.0.1"), ("127.0.0.1", 0))
        answers = (packet[20:] for packet in iter(lambda: raw.recv(999), b""))
        assert next(each[13] for each in answers if int.from_bytes(each[8:12]) == 12346) == 0x14  # RST, ACK


@pytest.mark.security
def test_the_hosts_loopback_and_names_are_hidden(host, kernel_on):
    program = kernel_on(host, "me", ip="10.9.0.5")
    with host.namespace.call(lambda: socket.create_server(("127.0.0.1", 0))) as secret:
        assert program(f"outcome('127.0.0.1', {secret.getsockname()[1]})") == "ECONNREFUSED"
    with host.namespace.call(lambda: socket.socket(socket.AF_UNIX)) as abstract:
        abstract.bind("\0secret")
        abstract.listen()
        assert program.errno("socket(AF_UNIX).connect('\\0secret')") == "ECONNREFUSED"
    assert program("sorted(name for _, name in if_nameindex())") == ["as0", "lo"]
    assert program.errno(f"listen(80, '{host.address}')") == "EADDRNOTAVAIL"
    assert program.errno("socket(AF_INET, SOCK_RAW, 1)") == "EPERM"
    untrapped = socket.socket(fileno=pidfd.copy_of(program.pid, program("(new := socket()).fileno()")))
    with untrapped, pytest.raises(OSError, match="Invalid argument"):
        untrapped.bind(("127.0.0.1", 0))
    program("first = listen(80)")
    assert program.errno("listen(80)") == "EADDRINUSE"
    script = "from socket import *; s = create_server(('', 80)); print(create_connection(('0', 80)).getpeername())"
    nested = ["unshare", "-n", "sh", "-c", 'ip link set lo up; "$0" -c "$1"', program("sys.executable"), script]
    assert program(f"subprocess.check_output({nested}, text=True)") == "('127.0.0.1', 80)\n"


def test_the_fallback_prefers_a_full_queue_to_a_stalled_instance(host, kernel_on, udp_on):
    stalled, busy, client = udp_on(host, "pool"), udp_on(host, "pool"), kernel_on(host)
    stalled("pool = listen(80); waiting = call('127.0.0.1', 80)")
    wait_until(lambda: [row["state"] for row in host.services("pool", 80)] == ["stalled"], host.describe)
    busy("pool = listen(80, backlog=0)")
    before = host.counters()["fallback"]
    client("socks = [call('pool', 80) for _ in range(4)]")
    wait_until(lambda: host.counters()["fallback"] == before + 4, host.describe)
    busy("[take(pool)[0].close() for _ in range(4)]")


@pytest.mark.extended
def test_other_generators_and_published_ports(lab, host, kernel_on, udp_on):
    published = ["--expose", "8080:80"]
    to_kernel = "kernel" if landlock.is_available(landlock.NETWORK_ABI) else "fallback"
    for make_server, make_client, path in ((kernel_on, udp_on, to_kernel), (udp_on, kernel_on, "fallback")):
        server, client = make_server(host, "web", ip="10.9.0.1", options=published), make_client(host, ip="10.9.0.2")
        server("web = listen(80); u = udp(80); echo(u)")
        client("sock = call('web', 80); sock.sendall(b'x' * 100000); sock.shutdown(SHUT_WR)")
        server("taken, peer = take(web)")
        assert server("story(taken)") == client("story(sock)")[::-1]
        assert server("len(read_all(taken)), taken.sendall(b'thanks'), taken.close()")[0] == 100000
        assert (client("read_all(sock)"), client("ask('web', 80)")) == ("thanks", "?")
        assert [row["transport"] for row in flows(host) if row["protocol"] == "tcp"][-1] == path
        with connect_from(lab[1].namespace, host.address, 8080) as outsider:
            assert server("take(web)[1]") == list(outsider.getsockname())
        server.close()
        client.close()
        wait_until(lambda: not host.ask("ps"), lambda: "the programs to be forgotten")


def test_a_server_that_accepts_once(host, kernel_on, udp_on):
    server, client = kernel_on(host, "web", ip="10.9.0.1"), udp_on(host)
    server("def once(one):\n sock, _ = one.accept(); one.close(); sock.send(b'hello'); sock.close()")
    for port in range(1000, 1020):
        server(f"in_thread(lambda one=listen({port}): once(one)) and None")
        assert client(f"hear('10.9.0.1', {port}, AF_INET)") == "hello"


def test_a_socket_that_failed_outside_can_still_reach_a_kernel_listener(host, kernel_on, udp_on):
    kernel_on(host, "web", ip="10.9.0.1")("greet(listen(80), 'hello')")
    client = udp_on(host)
    assert client(f"(sock := socket()).connect_ex(('{OUTSIDE}', 1))") == 111
    assert client("sock.connect(('10.9.0.1', 80)) or read_all(sock)") == "hello"


def test_egress_and_dns(lab, host, kernel_on):
    client = kernel_on(host, "me", ip="10.9.0.2")
    with lab[1].namespace.call(lambda: socket.create_server((OUTSIDE, 443))):
        assert transport(host, client, OUTSIDE, 443) == "egress"
        assert client(f"story(call('{OUTSIDE}', 443))[1]") == [OUTSIDE, 443]
    assert client(f"outcome('{OUTSIDE}', 444)") == "ECONNREFUSED"
    await_flow(host, destination=OUTSIDE, port=444, verdict="refused")
    query = bytes.fromhex("000101000001000000000000") + b"\2me\x09appswitch\0\0\1\0\1"
    client(f"dns = call('100.64.0.53', 53); dns.sendall({len(query).to_bytes(2) + query!r})")
    assert client("inet_ntoa(dns.recv(512)[-4:])") == "10.9.0.2"


def start_stop(host):
    """In the background, because on Linux 6.1 a program has not ended until its parent has waited for it."""
    return host.start([*host.command_line([])[:1], "stop", "web"], "stop", host.mode.switch_owner)


@pytest.mark.extended
def test_weights_health_drain_and_stop(host, kernel_on):
    client = kernel_on(host)
    flag = host.work / "sick"
    health = [
        "--health",
        f"cmd:test ! -e {flag}",
        "--health-interval",
        "1",
        "--health-failures=1",
        "--health-successes=1",
    ]
    heavy, light = kernel_on(host, "web", options=["--weight", "3"]), kernel_on(host, "web", options=health)
    heavy("web = listen(80); close = greet_by_poll(web, 'heavy')")
    light("greet(listen(80), 'light')")

    def await_shares(**wanted):
        shares = lambda: Counter(client("[hear('web', 80) for _ in range(8)]"))  # noqa: E731
        wait_until(lambda: shares() == wanted, lambda: f"{wanted}, not {shares()}")

    await_shares(heavy=6, light=2)
    flag.touch()
    await_shares(heavy=8)
    flag.unlink()
    await_shares(heavy=6, light=2)
    host.cli("drain", "--pid", str(heavy.pid))
    await_shares(light=8)
    host.cli("undrain", "--pid", str(heavy.pid))
    await_shares(heavy=6, light=2)
    assert heavy("close() or [hear('web', 80) for _ in range(8)]") == ["light"] * 8
    groups = [group_of(actor.pid) for actor in (heavy, light)]
    stop = start_stop(host)
    assert [each.wait() for each in (heavy.program, light.program, stop)] == [-15, -15, 0]
    wait_until(lambda: not any(group.exists() for group in groups), lambda: f"{groups} to be removed")


@pytest.mark.extended
def test_stop_waits_for_a_connection(host, kernel_on):
    server, client = kernel_on(host, "web", options=["--health", "tcp"]), kernel_on(host)
    server("web = listen(80); Accepting(web)")
    wait_until(lambda: [row["state"] for row in host.services("web")] == ["up"], lambda: str(host.services()))
    client("sock = call('web', 80)")
    stop = start_stop(host)
    wait_until(lambda: client("outcome_of(lambda: call('web', 80).close())") == "ECONNREFUSED", lambda: "the drain")
    assert server.still_busy(0.5)
    assert client("sock.send(b'last') and sock.recv(9).decode()") == "last"
    assert (server.program.wait(), stop.wait()) == (-15, 0)


@pytest.mark.security
def test_a_tag_applies_immediately_and_cut_ends_connections(host, kernel_on, udp_on):
    servers = {name: make(host, name) for name, make in (("k", kernel_on), ("s", udp_on))}
    clients = [kernel_on(host, "one"), udp_on(host, "two")]
    bystander = kernel_on(host, "kept")
    for server in servers.values():
        server("web = listen(80); greet(listen(81), 'hello')")
    for word, outcome in (("group=1", "EACCES"), ("group-", "hello")):
        for name in ("one", "k"):
            host.cli("tag", name, word)
            assert clients[0]("outcome('k', 81)") == outcome
            if outcome == "EACCES":
                host.cli("tag", name, "group-")
    for client in (*clients, bystander):
        for name, server in servers.items():
            client(f"{name} = call('{name}', 80)")
            server("held = [*globals().get('held', ()), take(web)[0]]")
    done = apply(host, "default = 'deny'\n" + rule("allow", "name = 'kept'"), "--cut")
    try:
        assert not done.stderr
        for name, server in servers.items():
            for client in clients:
                assert client(f"outcome_of(lambda: {name}.recv(1).decode())") in ("", "ECONNRESET")
            bystander(f"{name}.send(b'?')")
            assert server("held[2].recv(1).decode()") == "?"
    finally:
        apply(host, "default = 'group'\n")


@pytest.mark.security
def test_a_program_that_loses_its_name_is_cut_off_but_reaches_itself(host, kernel_on, udp_on):
    server, loser = udp_on(host, "s"), kernel_on(host, "loser")
    server("web = listen(80)")
    loser("greet(listen(81), 'itself'); held = call('s', 80)")
    server("held = take(web)[0]")
    try:
        assert not apply(host, owner("name = 'loser'", "user = 1"), "--cut").stderr
        assert loser("outcome_of(lambda: held.recv(1).decode())") in ("", "ECONNRESET")
        wait_until(lambda: server("outcome_of(lambda: gethostbyname('loser'))[:4]") != "100.", lambda: "the name to go")
        loser("greet(listen(82), 'new')")
        assert loser("hear('127.0.0.1', 81), hear('127.0.0.1', 82), outcome('s', 80)") == ["itself", "new", "EACCES"]
    finally:
        apply(host, "default = 'group'\n")


@pytest.mark.extended
def test_cut_lists_the_queued_requests_that_it_cannot_discard(host, kernel_on, udp_on):
    kernel_on(host, "k")("web = listen(80)")
    direct, allowed, indirect = (
        make(host, name, ip=f"10.9.1.{number}")
        for number, (make, name) in enumerate(((kernel_on, "one"), (kernel_on, "kept"), (udp_on, "two")), 1)
    )
    direct("call('k', 80).close(); idle = call('k', 80)")
    for client in (indirect, direct, allowed):
        client("sock = call('k', 80); sock.send(b'request')")
    wait_until(
        lambda: len(re.findall(r"ESTAB +7 ", host.namespace.do("ss", "-Htn"))) == 3, lambda: "the requests to arrive"
    )
    try:
        said = apply(host, "default = 'deny'\n" + rule("allow", "name = 'kept'"), "--cut", status=3).stderr
        assert sorted(re.findall(r"(10.9.1.\d):\d+ → k:80: .* can still read", said)) == ["10.9.1.1", "10.9.1.3"]
        assert direct("outcome_of(lambda: idle.recv(1))") == "ECONNRESET"
    finally:
        apply(host, "default = 'group'\n")


def test_the_generator_requires_root_and_the_switchs_namespace(host, kernel_on, python):
    user = modes.MODES[2].program_owner
    refused = host.check(["true"], options=KERNEL, user=user, status=125)
    assert "only root can use --generator kernel" in refused.stderr
    program = kernel_on(host, "web", options=["--user", f"{user.uid}:{user.gid}"])
    assert program("os.getuid(), os.fstat((u := udp(53)).fileno()).st_uid, listen(80).getsockname()[1]") == [
        *[user.uid] * 2,
        80,
    ]
    pinned = os.stat(f"/proc/{program.pid}/root{host.run_dir}/stats/net").st_ino
    assert pinned == program_cgroup.of_group(program.pid), "no other program can get its namespace's number"
    assert group_of(program.pid).parent == group_of(os.getpid()), "it stays in its unit"
    elsewhere = host.start(["unshare", "-n", *host.command_line(["true"], options=KERNEL)], "run", modes.MYSELF)
    assert (elsewhere.wait(), "needs the switch's network namespace" in elsewhere.errors()) == (125, True)
    nested = host.check(host.command_line(["true"]), options=KERNEL, status=125)
    assert "already under AppSwitch" in nested.stderr


@pytest.mark.security
def test_a_users_group_of_the_same_name_does_not_count(host, kernel_on):
    program = kernel_on(host)
    group = group_of(program.pid)
    assert program_cgroup.of_group(program.pid)
    assert host.namespace.do(sys.executable, "-c", _IS_MEMBER, str(program.pid)) == "True\n"
    os.chown(group, 1, 1)
    assert host.namespace.do(sys.executable, "-c", _IS_MEMBER, str(program.pid)) == "False\n"
