"""A host has an address of its own in the usual range of virtual IPs, as with Tailscale or a carrier's NAT.

A new cluster then takes another range. An existing cluster keeps its range, and the host's address stays reachable.
"""

import contextlib
import ipaddress
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from support.hosts import Host, Hosts
from system.service.acting import Actor

pytestmark = pytest.mark.extended

Start = Callable[..., Actor]
USUAL_RANGE, OTHER_RANGE = ipaddress.ip_network("100.64.0.0/10"), ipaddress.ip_network("198.18.0.0/15")
OWN_ADDRESS = "100.101.102.103"


@contextlib.contextmanager
def own_server(host: Host) -> Iterator[None]:
    """Give the host an interface like tailscale0, with a server at port 90 that answers `own` by TCP and UDP."""
    host.namespace.ip("link add ts0 type veth peer name ts1")
    host.namespace.ip("link set ts0 up")
    host.namespace.ip(f"addr add {OWN_ADDRESS}/32 dev ts0")
    for half in ("0.0.0.0/1", "128.0.0.0/1"):  # a VPN's way to have a default route beside the host's own
        host.namespace.ip(f"route add {half} dev ts0")
    listener = host.namespace.call(lambda: socket.create_server((OWN_ADDRESS, 90)))
    datagrams = host.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM))
    datagrams.bind((OWN_ADDRESS, 90))

    def serve_tcp() -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = listener.accept()
                with connection:
                    connection.sendall(b"own")

    def serve_udp() -> None:
        while True:
            data, sender = datagrams.recvfrom(100)
            if data == b"end":
                return
            datagrams.sendto(b"own", sender)

    threads = [threading.Thread(target=work) for work in (serve_tcp, serve_udp)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        listener.shutdown(socket.SHUT_RDWR)
        with host.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as last:
            last.sendto(b"end", (OWN_ADDRESS, 90))
        for thread in threads:
            thread.join()
        listener.close()
        datagrams.close()


def vip(host: Host, name: str) -> ipaddress.IPv4Address:
    [row] = host.wait_service(name, 80)
    return ipaddress.IPv4Address(row["vip"])


def check_own_address(client: Actor) -> None:
    """Check that the host's own address answers by TCP and UDP, and that an unused address in the range fails."""
    assert client(f"call('{OWN_ADDRESS}', 90).recv(9).decode()") == "own"
    client(f"s = udp(); s.connect(('{OWN_ADDRESS}', 90))")
    assert client("talk(s, b'?')") == "own"
    assert client.errno("call('100.64.99.99', 90)") == "EHOSTUNREACH"


def test_a_new_cluster_takes_another_range_and_all_hosts_have_it(hosts: Callable[..., Hosts], udp_on: Start) -> None:
    one, two = lab = hosts(2)
    with own_server(one):
        output = one.control("up", status=0).stdout
        assert (
            f"Names get addresses in {OTHER_RANGE}, because this host has {OWN_ADDRESS} (ts0) in {USUAL_RANGE}."
            in output
        )
        udp_on(one, "alone")("greet(listen(80), 'alone')")
        assert vip(one, "alone") in OTHER_RANGE
        # The running switch begins a cluster, which keeps that range. A host that joins by its token gets it too.
        one.control("up", "--node-interface", "eth0", status=0)
        assert str(USUAL_RANGE) not in two.control("up", "--join", one.token(), status=0).stdout
        for _ in range(2):  # in the second round, the second host has restarted, and must remember the range
            lab.await_members()
            server = udp_on(two, "web")
            server("greet(listen(80), 'web')")
            assert vip(one, "web") in OTHER_RANGE
            client = udp_on(one, options=["--wait-for", "late:80"])
            assert client("call('web', 80).recv(9).decode()") == "web"
            assert client("gethostbyname('web')") == str(vip(one, "web"))
            client.begin("call('late', 80).recv(9).decode()")
            late = udp_on(two, "late")
            late("greet(listen(80), 'late')")
            assert client.end() == "late"
            assert client(f"call('{OWN_ADDRESS}', 90).recv(9).decode()") == "own"
            for actor in (server, late):
                actor.close()
            two.control("down", status=0)
            two.up()


def test_an_existing_cluster_keeps_its_range_and_host_addresses_work(
    hosts: Callable[..., Hosts], udp_on: Start
) -> None:
    one, two, three = lab = hosts(3)
    two.up("--node-interface", "eth0")
    with own_server(one):
        output = one.control("up", "--join", two.token(), status=0).stdout
        assert f"Names have addresses in {USUAL_RANGE}, where this host has {OWN_ADDRESS} (ts0)" in output
        assert f"--range {OTHER_RANGE}, and those of all other hosts" in output
        # A running switch that has another range joins too. The names of its programs stay in that range.
        three.up("--range", str(OTHER_RANGE))
        assert "--wait-for may not" in three.control("join", two.token(), status=0).stdout
        lab.await_members()
        for host in lab:
            udp_on(host, f"web-{host.number}")(f"greet(listen(80), 'web {host.number}')")
        for host in lab:
            client = udp_on(host)
            for other in lab:
                assert vip(host, f"web-{other.number}") in (OTHER_RANGE if other is three else USUAL_RANGE)
                assert client(f"call('web-{other.number}', 80).recv(9).decode()") == f"web {other.number}"
            if host is one:
                check_own_address(client)
                assert one.cli("resolve", f"{OWN_ADDRESS}:90", "-o", "json")["ports"][0]["decision"] == "outside"
