"""Programs of one name share their UDP ports on all hosts. No datagram is repeated here, so each first one counts."""

import itertools
import os
import select
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial

import pytest

from appswitch.model.address import pack, unpack
from appswitch.model.identity import ULA
from appswitch.model.serving.port_blocks import BLOCK_SIZE, BLOCKS_BEFORE_REUSE, RECORD
from appswitch.table.store import Table
from support import modes
from support.hosts import Host, Hosts
from support.program import DEADLINE, wait_until
from system.service.acting import Actor

pytestmark = pytest.mark.slow

Start = Callable[..., Actor]
ADDRESSES = (f"10.42.0.{number}" for number in itertools.count(1))
PLACEMENTS = pytest.mark.parametrize("far", [0, 1], ids=["one-host", "two-hosts"])


@pytest.fixture(scope="module", params=modes.MODES[:2], ids=str)
def cluster(request, appswitch_command) -> Iterator[Hosts]:
    """Two hosts with root's switches, or with an ordinary user's."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    lab = Hosts(2, appswitch_command, mode=request.param)
    try:
        lab.up()
        yield lab
    finally:
        lab.close()


@pytest.fixture
def application(cluster: Hosts, udp_on: Start) -> Callable[..., list[Actor]]:
    """Starts programs of one virtual IP on the hosts with these indexes, and waits until they know of each other."""

    def start(*indexes: int, ip: str = "", **keywords: object) -> list[Actor]:
        ip = ip or next(ADDRESSES)
        programs = [udp_on(cluster[index], ip=ip, **keywords) for index in indexes]
        for port, program in enumerate(programs, 1000):
            program(f"VIP = {ip!r}; beacon = udp({port}); beacon.settimeout(None); echo(beacon)")
        reaches_all = f"all(ask('127.0.0.1', 1000 + index) == '?' for index in range({len(programs)}))"
        wait_until(lambda: all(program(reaches_all) for program in programs), lambda: "the others")
        return programs

    return start


@contextmanager
def stopped(host: Host, role: str) -> Iterator[None]:
    pid = host.role(role)
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def received(program: Actor, sock: str) -> list:
    """Return the next datagram of a socket, with the address and the port of its sender, which is now `peer`."""
    program(f"data, peer = {sock}.recvfrom(65535)")
    return program("[data.decode(), *peer[:2]]")


def exchange(client: Actor, server: Actor, address: str) -> int:
    """Send from the client's `c` to the server's `s` and back. Return the source port that the server saw."""
    port = server("s.getsockname()[1]")
    client(f"c.sendto(b'question', ({address!r}, {port}))")
    data, _, source_port = received(server, "s")
    assert data == "question"
    server("s.sendto(b'answer', peer)")
    assert received(client, "c") == ["answer", address, port]
    return source_port


@pytest.mark.extended
@PLACEMENTS
@pytest.mark.parametrize("network", ["10.42.1.", "2001:db8:42::"], ids=["v4", "v6"])
def test_the_first_datagram_arrives_with_native_addresses(application, far: int, network: str) -> None:
    ip = f"{network}{far + 1}"
    client, server = application(0, far, ip=ip)
    addresses = ["127.0.0.1", "127.0.0.7", "::1", ip]
    if ":" not in ip:
        addresses.append(unpack(ULA + pack(ip)[12:]))
    for address, port, connects in itertools.product(addresses, (0, 514), (False, True)):
        bound = "::" if address.startswith("fd") else address
        server(f"s = udp({port}, {bound!r})")
        client(f"c = udp(7000, {'::' if ':' in address else '0.0.0.0'!r})")
        if connects:
            client(f"c.connect(({address!r}, {server('s.getsockname()[1]')}))")
        assert exchange(client, server, address) == 7000
        assert server("peer[0]") == address.replace("127.0.0.7", "127.0.0.1")
        server("s.close()")
        if connects:
            assert client.errno("c.send(b'late'); c.recv(10)") == "ECONNREFUSED"
        client("c.close()")


@pytest.mark.extended
@PLACEMENTS
def test_a_third_program_reaches_a_clients_own_port(application, far: int) -> None:
    client, server, third = application(far, 0, 0)
    server("s = udp(514, '::')")
    client("c = s = udp(host='::')")
    assert exchange(client, server, "::1") == client("c.getsockname()[1]")
    third("c = udp(7000, '::')")
    exchange(third, client, "::1")
    server("c = udp(7001, '::')")  # a reply from a new port
    assert exchange(server, client, "::1") == 7001


@PLACEMENTS
def test_datagrams_of_every_length_and_batches_arrive(application, far: int) -> None:
    client, server = application(0, far)
    server("s = udp(514, '::')")
    for address, longest in (("127.0.0.1", 65507), ("::1", 65527)):
        client(f"c = udp(host={address!r}); c.connect(({address!r}, 514))")
        for size in (longest, 0, 1400):
            client(f"c.send(bytes({size}))")
            assert server("len(s.recv(65535))") == size
        client("c.setsockopt(IPPROTO_UDP, 103, 1000); c.send(bytes(2500))")  # UDP_SEGMENT
        assert server("[len(s.recv(65535)) for _ in range(3)]") == [1000, 1000, 500]


@PLACEMENTS
def test_a_source_port_that_the_server_has_too_gets_its_reply(application, far: int) -> None:
    client, server = application(0, far)
    server("s, same = udp(514), udp(7000)")
    client("c = udp(7000)")
    assert exchange(client, server, "127.0.0.1") != 7000


@pytest.mark.extended
def test_no_datagram_is_lost_when_a_port_moves(application) -> None:
    client, near, far, other_far = application(0, 0, 1, 1)
    client("c = udp(); c.connect(('127.0.0.1', 514))")
    for server in (near, far, other_far, near, other_far):
        server("s = udp(514)")
        client("[c.send(b'%d' % number) for number in range(10)]")
        assert server("sorted(int(s.recv(10)) for _ in range(10))") == list(range(10))
        server("s.close()")


def test_another_names_first_datagram_passes_an_outdated_row(cluster: Hosts, udp_on: Start) -> None:
    old, new = (udp_on(cluster[1], "moving") for _ in range(2))
    client = udp_on(cluster[0], "follower")
    old("s = udp(514)")
    cluster[0].wait_service("moving", 514)
    with stopped(cluster[0], "router"):
        old("s.close()")
        new("s = udp(514)")
        client("c = udp()")
        exchange(client, new, client("gethostbyname('moving')"))


def test_a_peer_that_has_restarted_is_reached_before_it_sends(application) -> None:
    peer, old, new = application(0, 1, 1)
    peer("c = s = udp(7000)")
    old("c = udp(7001)")
    exchange(old, peer, "127.0.0.1")
    old("c.close()")
    new("s = udp(7001)")
    assert exchange(peer, new, "127.0.0.1") == 7000


@PLACEMENTS
def test_the_last_datagrams_of_a_program_arrive(cluster: Hosts, application, far: int) -> None:
    client, server = application(0, far)
    server("s = udp(0)")
    pid = client.pid
    with stopped(cluster[0], "relay"):
        client(f"c = udp(7000); [c.sendto(b'x', ('127.0.0.1', {server('s.getsockname()[1]')})) for _ in range(20)]")
        client.close()
        wait_until(lambda: pid not in [row["pid"] for row in cluster[0].cli("ps", "-o", "json")], lambda: "its end")
    assert server("sum(len(s.recv(10)) for _ in range(20))") == 20


def test_programs_of_one_name_get_different_ports(cluster: Hosts, application) -> None:
    """They take so many that even programs which chose whole blocks at random would almost certainly share one."""
    seen: set[int] = set()
    programs = application(0, 0, 1)
    for index, (program, count) in enumerate(zip(programs, (800, 3000, 3000), strict=True)):
        program("import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))")
        program("def reusing(): s = socket(type=SOCK_DGRAM); s.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1); return s")
        program(f"socks = [reusing() for _ in range({count})]; _ = [s.bind(('', 0)) for s in socks]")
        ports = set(program("[s.getsockname()[1] for s in socks]"))
        assert (len(ports), ports & seen) == (count, set())
        assert program("socks[0].getsockopt(SOL_SOCKET, SO_REUSEADDR)") == 1
        seen |= ports
        program(f"marker = udp({2000 + index})")  # its row follows the blocks
        for host in cluster:
            host.wait_service(program("VIP"), 2000 + index)
    client = programs[0]
    client("del socks; once = lambda s: (s.bind(('', 0)), s.getsockname()[1], s.close())[1]")
    again = set(client("[once(reusing()) for _ in range(1500)]"))
    assert 800 < len(again) <= BLOCK_SIZE * BLOCKS_BEFORE_REUSE
    for program in programs:
        program.close()
    with closing(Table(f"{cluster[0].run_dir}/table", readonly=True)) as table:
        wait_until(lambda: not table.records.of_kind(RECORD), lambda: "the blocks to be released")


def test_each_name_has_its_own_loopback(application) -> None:
    first, second = application(0, 1), application(0, 1)
    for client, server in (first, second):
        assert client("ask('127.0.0.1', 514)") == "ECONNREFUSED"
        client("c = udp(7000)")
        server("s = udp(514, '127.0.0.1')")
        assert exchange(client, server, "127.0.0.1") == 7000
    assert exchange(*first, "127.0.0.1") == 7000


@pytest.mark.extended
def test_flows_and_denials_show_the_datagrams(cluster: Hosts, application, udp_on: Start) -> None:
    here, there = cluster
    client, server = application(0, 1, tags=["group=a"])
    stranger = udp_on(here, ip=client("VIP"), tags=["group=b"])
    server("s = udp(0, '::'); echo(s)")
    port = server("s.getsockname()[1]")
    assert client(f"[ask('::1', {port}), ask('::1', 9)]") == ["?", "ECONNREFUSED"]
    assert stranger(f"ask('::1', {port})") == "EACCES"
    assert port in [row["port"] for row in there.cli("denials", "-o", "json")]
    assert {port, 9} <= {row["port"] for row in here.cli("flows", "-o", "json")}


def test_a_closed_port_is_refused_while_a_host_does_not_answer(cluster: Hosts, application) -> None:
    client, server = application(0, 1)
    with stopped(cluster[1], "relay"):
        assert client("[ask(address, 9) for address in ('127.0.0.1', '::1', VIP)]") == ["ECONNREFUSED"] * 3
    server("s = udp(0); echo(s)")
    wait_until(lambda: client(f"ask(VIP, {server('s.getsockname()[1]')})") == "?", lambda: "an answer")


def test_a_conversation_survives_both_relays(cluster: Hosts, application) -> None:
    client, server = application(0, 1)
    server("s = udp(514, '::1')")
    client("c = udp(7000, '::1')")
    for host in cluster:
        assert exchange(client, server, "::1") == 7000
        pid = host.role("relay")
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: host.role("relay") != pid, lambda: "another relay")  # noqa: B023
        server("s.sendto(b'unasked', peer)")
        assert received(client, "c") == ["unasked", "::1", 514]


@pytest.mark.extended
def test_routing_rules_stand_in_for_nftables(hosts, udp_on: Start) -> None:
    lab = hosts(2, env={"APPSWITCH_WITHOUT": "nftables"})
    lab.up()
    server = udp_on(lab[1], "plain")
    server("s = udp(514, '::')")
    lab[0].wait_service("plain", 514)
    client = udp_on(lab[0], "plain")
    for sender in (client, server):
        sender("c = udp()")
        exchange(sender, server, "127.0.0.1")
        exchange(sender, server, sender("gethostbyname('plain')"))
    assert client("ask('::1', 514)") == "ECONNREFUSED"
    assert "load the modules nft_socket" in (lab[0].run_dir / "switch.log").read_text()


@pytest.mark.extended
def test_a_hostname_leads_to_its_instance_as_soon_as_that_has_the_port(cluster: Hosts, udp_on: Start) -> None:
    instances = [udp_on(cluster[index % 2], "web", options=[f"--hostname=web-{index}"]) for index in range(4)]
    client = udp_on(cluster[0], "browser")
    instances[3]("s = udp(514)")
    cluster[0].wait_service("web", 514)
    addresses = client("[gethostbyname(f'web-{index}') for index in range(3)]")
    for index, address in enumerate(addresses[:2]):
        client("early = c = udp()")
        exchange(client, instances[3], address)  # the rest of the name serves a port that the instance lacks
        with stopped(cluster[0], "router"):
            instances[index]("s = udp(514)")
            for sender in (client, instances[2], instances[index]):
                sender("c = udp()")
                exchange(sender, instances[index], address)
        wait_until(lambda: len(cluster[0].services("web")) == 2, lambda: "its row")
        client("c = early")
        exchange(client, instances[index], address)
        instances[index]("s.close()")
        wait_until(lambda: len(cluster[0].services("web")) == 1, lambda: "its row to go")


@PLACEMENTS
def test_localhost_leads_where_the_hostname_does(cluster: Hosts, udp_on: Start, far: int) -> None:
    name = f"agent{far}"
    other = udp_on(cluster[0], name)
    server, sidecar = (udp_on(cluster[index], name, options=[f"--hostname={name}-1"]) for index in (far, 0))
    for each in (other, server):
        each("s = udp(514)")
    cluster[0].wait_service(name, 514, count=2)
    for _ in range(6):
        sidecar("c = udp()")
        exchange(sidecar, server, "127.0.0.1")


def test_a_hosts_address_leads_to_the_application_at_its_ports(cluster: Hosts, udp_on: Start) -> None:
    here, there = cluster
    server = udp_on(there, "announced")
    server("known = udp(513); echo(known)")
    here.wait_service("announced", 513)
    client = udp_on(here, "announced")
    wait_until(lambda: client(f"ask('{there.ipv4}', 513)") == "?", lambda: "the host's addresses")
    assert udp_on(here, "unrelated")(f"ask('{there.ipv4}', 513)") == "ECONNREFUSED"
    server("s = udp(0)")
    client("c = udp()")
    exchange(client, server, there.ipv4)
    new_socket = partial(there.namespace.call, lambda: socket.socket(type=socket.SOCK_DGRAM))
    with new_socket() as native, new_socket() as rival:
        native.bind(("", 514))
        native.settimeout(DEADLINE)
        client(f"c.sendto(b'outside', ('{there.ipv4}', 514))")
        assert native.recv(10) == b"outside"
        rival.bind(("", 513))

        def reaches_rival() -> bool:
            client(f"udp().sendto(b'?', ('{there.ipv4}', 513))")
            return bool(select.select([rival], [], [], 0)[0])

        wait_until(reaches_rival, lambda: "the other host to learn of both native servers")
    server("s = udp(514)")
    here.wait_service("announced", 514)
    exchange(client, server, there.ipv4)
