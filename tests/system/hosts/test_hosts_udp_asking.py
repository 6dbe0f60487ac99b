"""UDP to ports of which the table does not tell: the hosts where the virtual IP has programs are asked."""

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from appswitch.model.address import pack
from appswitch.table.store import Table
from support.hosts import Host, Hosts
from support.program import wait_until
from system.service.acting import Actor

pytestmark = pytest.mark.slow

Start = Callable[..., Actor]


@contextmanager
def table_of(host: Host) -> Iterator[Table]:
    table = Table(f"{host.run_dir}/table")
    try:
        yield table
    finally:
        table.close()


def known(here: Host, name: str) -> None:
    """Wait until the host knows the name, which programs elsewhere have."""
    with table_of(here) as table:
        wait_until(lambda: table.vip_of(name) is not None, lambda: f"the name {name}")


@pytest.mark.parametrize("ip", ["10.41.1.1", "2001:db8:41::1"], ids=["v4", "v6"])
def test_a_port_that_the_kernel_chose_is_reached_without_a_row(pair: Hosts, udp_on: Start, ip: str) -> None:
    here, there = pair
    server = udp_on(there, ip=ip)
    server(f"s = udp(0, '{'::' if ':' in ip else '0.0.0.0'}'); echo(s)")
    port = server("s.getsockname()[1]")
    with table_of(here) as table:
        wait_until(lambda: any(claim.host for claim in table.claims(pack(ip))), lambda: "the address")
        assert not any(row.remote and row.port == port for row in table.all_services())
        client = udp_on(here, ip="2001:db8:41::2" if ":" in ip else "10.41.1.2")
        [host] = {claim.host for claim in table.claims(pack(ip))}
        # Nobody can be asked: as if nobody were there.
        place = table.relay(host)
        table.set_relay(host, None)
        assert client(f"ask('{ip}', {port})") == "ECONNREFUSED"
        table.set_relay(host, place)
        assert client(f"ask('{ip}', {port})") == "?"
    assert client(f"c = udp(host='{ip}'); d, peer = answer_of(c, b'who', ('{ip}', {port}))") is None
    assert client("[d.decode(), *peer[:2]]") == ["who", ip, port]
    assert client(f"ask('{ip}', 9)") == "ECONNREFUSED"


def test_datagrams_sent_during_a_lookup_arrive_intact_and_in_order(pair: Hosts, udp_on: Start) -> None:
    here, there = pair
    server = udp_on(there, "ask-many")
    known(here, "ask-many")
    client = udp_on(here, "ask-many-client")
    vip = client("gethostbyname('ask-many')")
    for _ in range(10):
        server("s = udp(0); s.settimeout(20)")
        port = server("s.getsockname()[1]")
        client(f"c = udp(); [c.sendto(b'%d' % n, ('{vip}', {port})) for n in range(30)]")
        assert server("outcome_of(lambda: [int(s.recv(10)) for _ in range(30)])") == list(range(30))


@pytest.mark.extended
def test_a_port_is_reached_before_its_row_has_come(pair: Hosts, udp_on: Start) -> None:
    """Told over TCP at once, as iperf 3's: the connection is faster than the table."""
    here, there = pair
    server = udp_on(there, "ask-early")
    server(
        """
l = socket(); l.bind(('', 80)); l.listen()
def serve():
    for port in range(5000, 5100):
        a, _ = l.accept()
        s = udp(port); echo(s)
        a.send(b'%d' % port); a.close()
threading.Thread(target=serve, daemon=True).start()
"""
    )
    here.wait_service("ask-early", 80)
    client = udp_on(here, "ask-early-client")
    client(
        """
def once():
    with socket() as t:
        t.connect(('ask-early', 80))
        port = int(t.recv(10))
    with udp() as s:
        s.connect(('ask-early', port))
        s.settimeout(60)
        try:
            s.send(b'?')
            return s.recv(10).decode()
        except ConnectionRefusedError as error:
            return str(error)
"""
    )
    assert client("[once() for _ in range(100)]") == ["?"] * 100


@pytest.mark.security
def test_the_remote_host_checks_the_policy(pair: Hosts, udp_on: Start) -> None:
    here, there = pair
    server = udp_on(there, "ask-guarded", tags=["group=1"])
    server("s = udp(0); echo(s)")
    port = server("s.getsockname()[1]")
    known(here, "ask-guarded")
    friend, stranger = udp_on(here, "ask-friend", tags=["group=1"]), udp_on(here, "ask-stranger")
    vip = friend("gethostbyname('ask-guarded')")
    assert stranger(f"ask('{vip}', {port})") == "EHOSTUNREACH"
    assert friend(f"ask('{vip}', {port})") == "?"
    assert stranger(f"ask('{vip}', 9)") == "ECONNREFUSED"
    denied = [row for row in there.cli("denials", "-o", "json") if row["client"] == "ask-stranger"]
    assert {(row["service"], row["port"], row["rule"]) for row in denied} == {
        ("ask-guarded", port, "service has group 1, client has none")
    }


@pytest.mark.extended
def test_a_datagram_goes_to_the_host_that_has_the_port(trio: Hosts, udp_on: Start) -> None:
    here, *others = trio
    servers = [udp_on(host, "ask-spread") for host in (here, *others)]
    with table_of(here) as table:

        def hosts() -> set[str]:
            vip = table.vip_of("ask-spread")
            return {claim.host for claim in table.claims(vip)} if vip else set()

        wait_until(lambda: len(hosts()) == 3, lambda: "the claims of three hosts")
    client = udp_on(here, "ask-spread-client")
    vip = client("gethostbyname('ask-spread')")
    assert client(f"ask('{vip}', 40000)") == "ECONNREFUSED"
    for number, server in enumerate(servers):
        server(f"s = udp(0); echo(s, lambda d: b'{number}')")
        port = server("s.getsockname()[1]")
        assert client(f"ask('{vip}', {port})") == str(number)


def test_conversations_without_a_row_survive_their_relays(pair: Hosts, udp_on: Start) -> None:
    here, there = pair
    server = udp_on(there, "ask-survivor")
    server("s = udp(0); echo(s)")
    port = server("s.getsockname()[1]")
    known(here, "ask-survivor")
    client = udp_on(here, "ask-survivor-client")
    client(f"c = udp(); c.connect(('ask-survivor', {port}))")
    assert client("talk(c, b'?')") == "?"
    for host in (there, here):
        os.kill(host.role("relay"), signal.SIGKILL)
        wait_until(lambda: client("outcome_of(lambda: talk(c, b'!', 1))") in ("?", "!"), lambda: "an answer")


def test_a_host_that_does_not_answer_is_skipped_until_it_does(pair: Hosts, udp_on: Start) -> None:
    here, there = pair
    server = udp_on(there, "ask-silent")
    server("s = udp(0); echo(s)")
    port = server("s.getsockname()[1]")
    known(here, "ask-silent")
    client = udp_on(here, "ask-silent-client")
    vip = client("gethostbyname('ask-silent')")
    client(f"c = udp(); c.connect(('{vip}', {port})); c.settimeout(TIMEOUT)")
    before = here.counters()["udp_unanswered"]
    with table_of(here) as table:
        [host] = {claim.host for claim in table.claims(pack(vip))}
        place = table.relay(host)
    assert place is not None
    there.namespace.drop(f"udp dport {place.address[1]}")
    try:
        assert client.errno("c.send(b'lost'); c.recv(10)") == "ECONNREFUSED"
        assert here.counters()["udp_unanswered"] > before
    finally:
        there.namespace.pass_all()
    wait_until(lambda: client("outcome_of(lambda: talk(c, b'?'))") == "?", lambda: "an answer")


@pytest.mark.extended
def test_a_reply_reaches_the_instance_that_asked_while_the_server_talks_to_another(pair, udp_on) -> None:
    one, two = pair
    called, asking, server = udp_on(one, "twins"), udp_on(one, "twins"), udp_on(two, "caller")
    called("s = udp(700); echo(s)")
    server("s = udp(800)")
    two.wait_service("twins", 700)
    one.wait_service("caller", 800)
    assert server("answer_of(s, b'?', ('twins', 700))[0].decode()") == "?"
    server("s.settimeout(None); echo(s)")
    asking("c = udp(); c.connect(('caller', 800))")
    assert asking("talk(c, b'!', tries=15)") == "!"
