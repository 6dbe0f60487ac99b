"""A tunnel is up exactly when data passes, says why it is not, and fits itself to the network."""

import os
import signal
import socket
from base64 import b64encode
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from appswitch.trust import signing
from support.hosts import PATIENCE
from support.needs import need
from support.program import wait_until
from support.released import Versions, use
from support.switch import pids_with_environment
from system.kernel.using import await_transport
from system.secure import using
from system.secure.using import LEAN, TUNNEL_PORT, await_reached, client, device, refusal, server

IN_KERNEL = Path("/sys/module/wireguard").exists()
_TRANSFER = """
def transfer(name):
    with call(name, 80) as sock:
        sock.sendall(bytes(100_000))
        return len(sock.makefile('rb').read(100_000)) == 100_000
"""


def tunnel_to(host, other):
    return next((row["tunnel"] for row in host.members() if row["name"] == using.name_of(other)), None) or {}


def await_tunnel(host, other, **expected):
    wait_until(
        lambda: expected.items() <= tunnel_to(host, other).items(),
        lambda: f"{expected} from {host} to {other}: {tunnel_to(host, other)}",
        PATIENCE,
    )


def inner(host):
    return using.identity(host).host.address


def transfers(actor, name):
    await_reached(actor, name)
    actor(_TRANSFER)
    return actor(f"transfer({name!r})")


def nft(host, *words, text=None):
    return host.namespace.do(need("nft"), *words, text=text)


def can_connect(host, address):
    with suppress(ConnectionRefusedError):
        host.namespace.call(lambda: socket.create_connection(address, PATIENCE)).close()
        return True
    return False


def test_the_faults_are_told_apart(hosts):
    """Each pair of hosts has another fault. The kernel's WireGuard cannot hang, and its hosts have no process."""
    one, two, three, four, dead, *hung = lab = hosts(5 if IN_KERNEL else 6)
    using.secure(lab)
    two.namespace.drop(f"ip saddr {one.address} udp dport {TUNNEL_PORT}", f"ip saddr {inner(three)}")
    three.namespace.drop(f"ip saddr {one.address} tcp dport {TUNNEL_PORT}", f"ip saddr {four.address} udp length > 500")
    one.namespace.ip(route := f"route add {inner(four)} via {two.address}")
    dead.cut()
    faults = [(one, two, "udp-port"), (two, one, "udp-port"), (one, three, "tcp-port"), (three, two, "firewall")]
    faults += [(three, four, "mtu"), (one, four, "route"), (four, one, "remote-route"), (one, dead, "host")]
    with ExitStack() as stopped:
        for host in hung:
            pids = pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}")
            [daemon] = [pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "wireguard-go\n"]
            os.kill(daemon, signal.SIGSTOP)
            stopped.callback(os.kill, daemon, signal.SIGCONT)
            faults += [(host, one, "wireguard"), (one, host, "remote-wireguard")]
        for host, other, fault in faults:
            await_tunnel(host, other, fault=fault, state="up" if fault == "tcp-port" else "down")
        assert tunnel_to(two, four)["state"] == "up"
        for text in (str(one.ask("status")["problems"]), one.control("doctor", status=1).stdout, one.describe()):
            for cause in ("UDP port 7943 is", "TCP port 7943 is", "foreign route on this", "not answer at all"):
                assert cause in text
    one.namespace.ip(route.replace("add", "delete"))
    lab.heal()
    dead.mend()
    for host, other, _ in faults:
        await_tunnel(host, other, state="up", fault=None)
    await_tunnel(three, four, mtu=1420)
    assert "the tunnel to h2 is up again" in one.describe()


def test_enforce_refuses_a_firewall_that_rejects_the_ports_of_services(hosts):
    using.need_wireguard()
    admin, walled = lab = hosts(2, family=6)
    lab.up(*LEAN)
    admin.cli("trust", "init")
    for ports in ("!= { 7942, 7943 }", "7942"):
        walled.namespace.drop(f'iifname "appswitch*" tcp flags == syn tcp dport {ports}', verdict="reject")
        assert "is down" in refusal(admin, "trust", "enforce")
    lab.heal()
    assert "The cluster is secure" in admin.cli("trust", "enforce")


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
        host.namespace.do(need("wg"), "setconf", name, "/dev/stdin", text=settings)
        for words in (f"link set {name} up", f"address add 192.168.50.{host.number}/24 dev {name}"):
            host.namespace.ip(words)
        for words in (f"route add default dev {name} table 52", "route add throw 10.77.0.0/24 table 52"):
            host.namespace.ip(words)
        host.namespace.ip("rule add priority 5270 lookup 52")
        host.namespace.drop("iifname eth0 meta l4proto { tcp, udp } th dport != 51820")
    return names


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


def test_a_member_of_the_released_version(hosts, udp_on, appswitch_command, public):
    using.need_wireguard()
    new, old = lab = hosts(2)
    for host in lab:
        use(host, Versions(appswitch_command, public, "0.3.0").released)
    using.secure(lab)
    use(new, appswitch_command)
    new.up("--upgrade")
    with new.namespace.call(lambda: socket.create_server(("", 6379))):
        await_tunnel(new, old, state="up", mtu=1420)
        assert can_connect(old, (inner(new), 6379))
        new.up("--tunnel-ports", "own")
        wait_until(lambda: not can_connect(old, (inner(new), 6379)), lambda: "the closed port", PATIENCE)
    server(udp_on, old, "web")
    new.namespace.drop(f"udp dport {TUNNEL_PORT} udp length > 1200")  # only the answers are lost
    await_tunnel(new, old, state="up", mtu=1152)
    assert transfers(client(udp_on, new), "web")
    assert tunnel_to(old, new)["state"] == "up"
    old.namespace.drop('iifname "appswitch*" tcp flags == syn', verdict="reject with tcp reset")
    await_tunnel(new, old, state="down", fault="firewall")
