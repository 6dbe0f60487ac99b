"""What crosses the network, and what a host accepts from it."""

import os
import signal
import socket
from contextlib import closing, suppress
from functools import partial
from ipaddress import IPv4Network

import pytest

from appswitch.model.address import pack
from appswitch.model.policy.party import Party
from appswitch.model.secure import tunnel
from appswitch.peer.header import connection, datagram, egress
from appswitch.table.cluster import gateways
from appswitch.table.store import Table
from support.hosts import PATIENCE, Hosts
from support.needs import need
from support.program import DEADLINE, wait_until
from system.gateway.edge import GATEWAY, OUTSIDE4, Edge, exposed
from system.kernel.using import await_transport
from system.secure import using
from system.secure.using import LEAN, MARKER, await_reached, client, device, has_marker, in_the_clear, server

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

#: It begins like the addresses outside the tunnel.
RANGE = IPv4Network("10.200.0.0/16")


@pytest.mark.parametrize("is_secure", [False, True], ids=["clear", "secure"])
def test_a_capture_shows_no_plaintext_on_any_path(appswitch_command, udp_on, kernel_on, is_secure):
    using.need_wireguard()
    with closing(Edge(appswitch_command)) as edge, edge.capture() as packets:
        edge.begin(g1=(*GATEWAY, *LEAN, *["--secure"] * is_secure), a=("--egress", "gateway", *LEAN))
        web = server(udp_on, edge.a, "web", options=exposed(8080))
        fast = server(kernel_on, edge.a, "fast")
        plain, hooked = client(udp_on, edge.g1), client(kernel_on, edge.g1)
        traced = client(udp_on, edge.g1, options=["--generator", "ptrace"])
        for name in ("web", "fast"):
            await_reached(hooked, name)
        await_transport(edge.g1, hooked, "fast", "kernel")

        def ingress(kind):
            with suppress(OSError), edge.connect(8080, kind=kind) as sock:
                sock.settimeout(1)
                sock.send(MARKER.encode())
                return sock.recv(100) == MARKER.encode()

        def egress(kind, code):
            with edge.server(OUTSIDE4, 80, kind, lambda said, peer: MARKER.encode()):
                return web(code) == MARKER

        paths = {
            "seccomp": partial(plain, "reaches('web')"),
            "ptrace": partial(traced, "reaches('web')"),
            "kernel": partial(hooked, "reaches('fast')"),
            "from the kernel generator": partial(hooked, "reaches('web')"),
            "to the kernel generator": partial(plain, "reaches('fast')"),
            "udp": partial(plain, f"talk(datagram_to('web'), b'{MARKER}') == '{MARKER}'"),
            "udp in two parts": partial(plain, f"len(talk(datagram_to('web'), b'{MARKER}'.ljust(65500))) == 65500"),
            "ingress": partial(ingress, socket.SOCK_STREAM),
            "udp ingress": partial(ingress, socket.SOCK_DGRAM),
            "egress": partial(egress, socket.SOCK_STREAM, f"hear('{OUTSIDE4}', 80)"),
            "udp egress": partial(egress, socket.SOCK_DGRAM, f"talk(datagram_to('{OUTSIDE4}'), b'?')"),
        }
        for path, use in paths.items():
            wait_until(lambda use=use: use() is True, lambda path=path: path)
            seen = packets()
            assert has_marker(seen) != is_secure, path
            assert not (is_secure and in_the_clear(seen)), path
        for actor in (web, fast, plain, hooked, traced):
            actor.close()


@pytest.fixture(scope="module")
def lab(appswitch_command):
    if os.geteuid() != 0:
        pytest.skip("a secure cluster needs root")
    with closing(Hosts(3, appswitch_command)) as made:
        for host in made:  # there, a packet that misses the tunnel would leave in the clear
            host.namespace.ip(f"route add default via 10.77.0.{host.number % 3 + 1}")
        using.secure(made, "--egress-gateway", "--tunnel-range", str(RANGE))
        yield made


_STREAM = """
def stream():
    while running:
        began = time.monotonic()
        with socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK) as new:
            new.connect_ex((address, 80))
        for sock in (held, datagrams):
            outcome_of(lambda: sock.send(b'%s'))
        time.sleep(0.02 + 10 * min(0.2, time.monotonic() - began))  # a slow machine must get to other work
running, address, held, datagrams = True, gethostbyname('kept'), call('kept', 80), datagram_to('kept')
(streaming := threading.Thread(target=stream, daemon=True)).start()
"""


def test_nothing_leaks_while_things_are_killed_or_removed(lab, udp_on):
    one, two, _ = lab
    server(udp_on, two, "kept")
    caller = client(udp_on, one)
    await_reached(caller, "kept")
    caller("quiet = call('kept', 80)")
    ip, nft = one.namespace.ip, partial(one.namespace.do, need("nft"))

    def with_stopped_router(*faults):
        """Each safeguard holds alone, and then the router repairs all."""
        os.kill(router := using.pid_of(one, "router"), signal.SIGSTOP)
        for fault in faults:
            fault()
        caller("time.sleep(0.3)")
        os.kill(router, signal.SIGCONT)

    def kill(*roles):
        for role in roles:
            os.kill(using.pid_of(one, role), signal.SIGKILL)

    without_device = partial(ip, f"link delete {device(one)}")
    with lab.capture() as packets:
        caller(_STREAM % MARKER)
        for fault in (
            partial(using.kill_wireguard, one),
            partial(with_stopped_router, without_device, partial(nft, "flush", "ruleset")),
            partial(with_stopped_router, partial(ip, f"route flush {RANGE}")),
            partial(kill, "router", "relay", "worker-0"),
            partial(kill, "supervisor"),
            partial(one.up, "--upgrade"),
        ):
            fault()
            await_reached(caller, "kept")
        caller("running = False; streaming.join()")
        assert caller("repeats(quiet)")
        seen = packets()
    assert not has_marker(seen)
    assert not in_the_clear(seen)
    assert device(one) in nft("list", "tables")


def test_a_source_address_identifies_the_calling_host(lab, udp_on):
    one, two, three = lab
    server(udp_on, two, "vault")
    tcp, udp, ring = using.forger(three, two, "vault")
    before = two.counters()

    def counted(*keys):
        return [two.counters()[key] - before[key] for key in keys]

    vip, writer, counter = pack("10.9.0.1"), connection.Sender(os.urandom), iter(range(1, 99))

    def party(host):
        return Party("admin", vip, (), 0, "root", host and using.name_of(host))

    def connects(sender, claimed):
        return using.is_admitted(sender, tcp, writer.write(ring, tcp, vip, 4000, tcp.vip, 80, (), party(claimed)))

    # The first of a kind passes through Python, and the next through the compiled core.
    assert [connects(one, one), connects(one, one), connects(three, one)] == [True, True, False]
    assert [connects(three, None), connects(three, three)] == [False, True]
    with closing(Table(f"{two.run_dir}/table", readonly=True)) as table:
        place = gateways.gateways(table.records, "h2")[0].connections
    way_out = egress.row(place, pack(one.address), 9)
    assert not using.is_admitted(three, way_out, writer.write(ring, way_out, vip, 4000, way_out.vip, 9, (), party(one)))
    assert counted("header_forged") == [3]

    def send(sock, life_of, claimed, to=udp.real):
        life = tunnel.host_bytes(using.identity(life_of).host.address, RANGE) + bytes(5)
        fields = udp.epoch, life, next(counter), udp.instance, vip, udp.vip, 4000, 80, (), b"?", party(claimed)
        sock.sendto(datagram.encode(datagram.Datagram(datagram.DATA, 0, *fields), ring), to)

    with three.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as sock:
        sock.settimeout(DEADLINE)
        for life_of, claimed in ((three, one), (three, None), (one, three), (three, three)):
            send(sock, life_of, claimed)
        assert sock.recv(999).endswith(b"?")
    assert counted("udp_forged", "udp_arrived") == [3, 1]

    # Past the tunnel, with the first host's address. `three` sets its own guards aside for that.
    os.kill(router := using.pid_of(three, "router"), signal.SIGSTOP)
    try:
        three.namespace.do(need("nft"), "flush", "ruleset")
        three.namespace.ip(f"route add {udp.real[0]} via {two.address}")
        with three.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as sock, lab.capture() as packets:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
            sock.bind((using.identity(one).host.address, 0))
            send(sock, one, one)
            wait_until(lambda: in_the_clear(packets()), lambda: "the datagram on the bridge")
    finally:
        three.namespace.ip(f"route delete {udp.real[0]}")
        os.kill(router, signal.SIGCONT)
    caller = client(udp_on, one)
    assert caller("talk(datagram_to('vault'), b'!')") == "!"
    assert counted("udp_arrived") == [2]


def test_a_kernel_listener_is_closed_outside_the_tunnel(lab, kernel_on):
    """It listens on all addresses, and these SYNs have a valid proof."""
    one, two, _ = lab
    server(kernel_on, two, "fast")
    caller = client(kernel_on, one)
    await_reached(caller, "fast")
    await_transport(one, caller, "fast", "kernel")
    rules = f"""table ip lab {{
        chain out {{ type nat hook output priority -100; ip daddr {using.identity(two).host.address} \
            tcp flags syn tcp option 253 exists dnat to {two.address}; }}
        chain source {{ type nat hook postrouting priority 100; ip daddr {two.address} ip saddr {RANGE} \
            snat to {one.address}; }}
    }}"""
    one.namespace.do(need("nft"), "-f", "-", text=rules)
    try:
        with lab.capture() as packets:
            assert caller("reaches('fast')") == "ECONNREFUSED"
            assert in_the_clear(packets())
    finally:
        one.namespace.do(need("nft"), "delete", "table", "ip", "lab")


def test_the_mtu_and_the_address_may_change(lab, udp_on):
    one, _, three = lab
    server(udp_on, three, "mover")
    caller = client(udp_on, one)
    await_reached(caller, "mover")
    caller("held = call('mover', 80)")
    for host in lab:
        host.namespace.ip("link set eth0 mtu 1300")
    three.namespace.ip(f"address delete {three.address}/24 dev eth0")
    three.namespace.ip("address add 10.77.0.33/24 dev eth0 noprefixroute")
    wait_until(lambda: "has lost its address" in three.describe(), three.describe)
    wait_until(lambda: "this host has no address" in str(three.ask("status")["problems"]), three.describe)
    three.namespace.ip("route add 10.77.0.0/24 dev eth0")  # later, as DHCP clients do
    for host in (one, three):
        wait_until(lambda host=host: "mtu 1220" in host.namespace.ip(f"link show {device(host)}"), lambda: "the MTU")
    wait_until(
        lambda: "10.77.0.33" in [row["tunnel"]["endpoint"] for row in one.members()], lambda: "the move", PATIENCE
    )
    with lab.capture() as packets:
        caller("held.sendall(bytes(50000))")
        assert caller("len(held.makefile('rb').read(50000))") == 50000
        assert not any(packet[0] >> 4 == 4 and packet[6] & 0x20 for packet in packets())  # more fragments
