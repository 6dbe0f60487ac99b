"""A tunnel fits itself to the network. long_secure_tunnel.py has the faults that take longer to show."""

import asyncio
import os
import socket
from base64 import b64encode
from contextlib import ExitStack

import pytest

from appswitch.features.secure.router import tls
from appswitch.features.secure.trust import signing
from appswitch.linux.network.wireguard import WireGuardDevice, WireGuardPeer
from appswitch.model.secure import tunnel
from support.hosts import PATIENCE
from support.needs import need
from support.program import wait_until
from system.kernel.using import await_transport
from system.secure import using
from system.secure.crossing import crossing_handshakes
from system.secure.tunnels import IN_KERNEL, await_tunnel, can_connect, inner, nft, transfers
from system.secure.using import LEAN, TUNNEL_PORT, await_reached, client, device, refusal, server

pytestmark = pytest.mark.slow


def test_enforce_refuses_a_firewall_that_rejects_the_ports_of_services(hosts):
    using.need_wireguard()
    admin, walled = lab = hosts(2, family=6)
    lab.up(*LEAN)
    admin.cli("trust", "init")
    for ports in ("!= { 7942, 7943 }", "7942"):
        walled.namespace.drop(f'iifname "appswitch*" tcp flags == syn tcp dport {ports}', verdict="reject")
        assert "is down" in refusal(admin, "trust", "enforce")
    walled.namespace.drop('iifname "appswitch*" ip protocol udp', verdict="reject")
    assert "blocks UDP inside the tunnel" in refusal(admin, "trust", "enforce")
    lab.heal()
    assert "The cluster is secure" in admin.cli("trust", "enforce")


def test_a_tunnel_comes_up_although_its_handshakes_cross(hosts):
    using.need_wireguard()
    admin, other = lab = hosts(2)
    admin.up("--node-interface", "eth0", *LEAN)
    using.join(other, admin.token())
    lab.await_members()
    with crossing_handshakes(lab) as crossings:
        admin.cli("trust", "init")
        wait_until(lambda: using.tunnel_state(admin, other) == "up", lambda: f"a tunnel after {crossings}", PATIENCE)
        assert crossings


def test_resetting_a_peer_keeps_its_endpoint_and_adds_no_other(hosts):
    [host] = hosts(1)
    using.found(host)
    tunnel_device = WireGuardDevice(device(host), str(tunnel.NETWORK))
    peer, stranger = (signing.tunnel_key(os.urandom(32)) for _ in range(2))
    host.namespace.call(lambda: tunnel_device.add_peers([WireGuardPeer(peer, "247.0.0.9", ("fd77::9", 40000))]))
    before = host.namespace.do(need("wg"), "show", device(host), "dump")
    for key in (peer, stranger):
        host.namespace.call(lambda key=key: tunnel_device.reset_peer(key, "247.0.0.9"))
    assert host.namespace.do(need("wg"), "show", device(host), "dump") == before


def connect_by_vpn(lab):
    """Give each host an interface with 192.168.50.N, and a routing table that takes all else, like an exit node's."""
    secrets, names = [os.urandom(32) for _ in lab], [f"vpn{os.getpid()}-{host.number}" for host in lab]
    for host, name, secret, other, other_secret in zip(lab, names, secrets, [*lab][::-1], secrets[::-1], strict=True):
        if IN_KERNEL:
            host.namespace.ip(f"link add {name} type wireguard")
        else:
            host.namespace.do(need("wireguard-go"), name)
        settings = f"""[Interface]\nListenPort=51820\nPrivateKey={b64encode(secret).decode()}\n[Peer]
            PublicKey={b64encode(signing.tunnel_key(other_secret)).decode()}
            AllowedIPs=0.0.0.0/0\nEndpoint={other.address}:51820"""
        host.namespace.do(need("wg"), "setconf", name, "/proc/self/fd/0", text=settings)
        for words in (f"link set {name} up", f"address add 192.168.50.{host.number}/24 dev {name}"):
            host.namespace.ip(words)
        for words in (f"route add default dev {name} table 52", "route add throw 10.77.0.0/24 table 52"):
            host.namespace.ip(words)
        host.namespace.ip("rule add priority 5270 lookup 52")
        host.namespace.drop("iifname eth0 meta l4proto { tcp, udp } th dport != 51820")
    return names


async def ask_without_certificate(admin, op):
    async with tls.connect_to_authority(("127.0.0.1", TUNNEL_PORT), using.identity(admin).ledger.authority.pin) as link:
        await link.send({"op": op})
        return (await link.receive())["error"]


def test_a_cluster_with_its_own_range_runs_over_a_vpn(hosts, udp_on, kernel_on):
    using.need_wireguard()
    one, two = lab = hosts(2)
    with ExitStack() as stack:
        names = connect_by_vpn(lab)
        for host, name in zip(lab, names, strict=True):
            stack.callback(host.namespace.ip, f"link delete {name}")
        create = ("--node-interface", names[0], "--secure", "--node-name", "h1", *LEAN, "--tunnel-range")
        assert "this host has 10.77.0." in refusal(one, "up", *create, "10.77.0.0/16")
        one.up(*create, "10.200.0.0/16")
        using.join(two, one.token())
        address = inner(two)
        assert address.startswith("10.200.")
        server(udp_on, two, "web")
        server(kernel_on, two, "fast")
        plain, hooked = client(udp_on, one), client(kernel_on, one)
        assert transfers(plain, "web")
        assert plain("talk(datagram_to('web'), b'?')") == "?"
        await_reached(hooked, "fast")
        await_transport(one, hooked, "fast", "kernel")
        await_tunnel(one, two, state="up", mtu=1340)

        # The host's other services are closed, also at a port like those of AppSwitch, and after the table is emptied.
        other = stack.enter_context(two.namespace.call(lambda: socket.create_server(("", 0))))
        datagrams = stack.enter_context(two.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)))
        datagrams.bind(("", 0))
        sock = stack.enter_context(one.namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)))
        sock.settimeout(PATIENCE)
        sock.connect((address, datagrams.getsockname()[1]))
        sock.send(b"?")
        with pytest.raises(ConnectionRefusedError):
            sock.recv(1)
        service = address, other.getsockname()[1]
        assert not can_connect(one, service)
        nft(two, f"insert rule ip {device(two)} ports accept")
        wait_until(lambda: not can_connect(one, service), lambda: "the repair", PATIENCE)

        one.namespace.ip("rule add lookup 52")  # without a priority, it comes before the switch's rule
        wait_until(lambda: device(one) in one.namespace.ip(f"route get {address}"), lambda: "the route", PATIENCE)
        assert "malformed" in one.namespace.call(lambda: asyncio.run(ask_without_certificate(one, "tunnel")))

        two.up("--tunnel-ports", "all", "--tunnel-mtu", "1200")
        wait_until(lambda: can_connect(one, service), lambda: "the open port", PATIENCE)
        await_tunnel(one, two, mtu=1200)
        assert "fixed when it was created" in refusal(two, "up", "--tunnel-range", "10.201.0.0/16")
        one.cli("trust", "rotate")
        assert (inner(two), transfers(plain, "web")) == (address, True)
        two.cli("down", "--force")
        assert "10.200." not in two.namespace.ip("route") + two.namespace.ip("rule")
        two.up()
        await_tunnel(two, two, mtu=1200)


def test_the_mtu_follows_the_path_without_icmp_or_fragments(hosts, udp_on):
    one, two, router = lab = hosts(3)
    for host, other in ((one, two), (two, one)):
        host.namespace.ip(f"route add {other.address} via {router.address}")
        host.namespace.sysctl("net/ipv4/conf/eth0/accept_redirects", 0)
        host.namespace.drop("iifname eth0 ip protocol icmp")
    router.namespace.sysctl("net/ipv4/ip_forward", 1)
    using.found(one)
    using.join(two, one.token())
    server(udp_on, two, "web")
    caller = client(udp_on, one)
    assert transfers(caller, "web")
    caller("held = call('web', 80)")
    router.namespace.ip(f"route add {one.address} dev eth0 mtu 1100")  # in one direction only
    for pair in ((one, two), (two, one)):
        await_tunnel(*pair, mtu=1040, state="up")
    with lab.capture() as packets:
        assert caller("held.sendall(bytes(100_000)) or len(held.makefile('rb').read(100_000))") == 100_000
        assert not any(packet[0] >> 4 == 4 and packet[6] & 0x20 for packet in packets())  # more fragments
    router.namespace.ip(f"route delete {one.address}")
    await_tunnel(one, two, mtu=1420)
    assert "is down" not in one.describe()
