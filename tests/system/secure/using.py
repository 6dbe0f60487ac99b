"""What the tests of a secure cluster share."""

import os
import signal
import socket
import struct
from contextlib import closing, suppress
from pathlib import Path

from appswitch.cluster import keys
from appswitch.cluster.router import membership
from appswitch.features.secure.files import trust_file
from appswitch.features.secure.router.identity import HostCredentials
from appswitch.model.secure import tunnel
from appswitch.peer.header.keys import KeyRing
from appswitch.table.store import Table
from support.hosts import PATIENCE
from support.needs import need
from support.program import DEADLINE, wait_until
from support.switch import pids_with_environment

MARKER = "the-marker-8d41c0"
TUNNEL_PORT = 7943
LEAN = ("--workers", "1")
#: For an actor: a server that repeats what it is sent, and a client's use of it.
ECHO = f"""
def repeat(sock):
    with sock:
        sock.settimeout(None)
        outcome_of(lambda: [sock.sendall(data) for data in iter(lambda: sock.recv(65536), b'')])

def serve(port=80):
    listener, datagrams = listen(port, backlog=512), udp(port)
    echo(datagrams)
    def accept():
        while True:
            threading.Thread(target=repeat, args=[listener.accept()[0]], daemon=True).start()
    threading.Thread(target=accept, daemon=True).start()

def repeats(sock):
    sock.sendall(b'{MARKER}')
    return sock.recv(100) == b'{MARKER}'

def reaches(name):
    def once():
        with call(name, 80) as sock:
            return repeats(sock)
    return outcome_of(once)

def datagram_to(name):
    sock = udp()
    sock.connect((name, 80))
    return sock
"""


def need_wireguard():
    need("wg")
    if not Path("/sys/module/wireguard").exists():
        need("wireguard-go")


def name_of(host):
    return f"h{host.number}"


def found(host, *options):
    need_wireguard()
    host.up("--node-interface", "eth0", "--secure", "--node-name", name_of(host), *LEAN, *options)


def join(host, token, *options):
    host.up("--join", token, "--node-name", name_of(host), *LEAN, *options)


def secure(lab, *options):
    """All hosts as one secure cluster, whose admin is the first. Returns the token that the others have used."""
    first, *others = lab
    found(first, *options)
    token = first.token()
    lab.at_once(lambda host: join(host, token, *options), others)
    lab.await_members()
    return token


def refusal(host, *words, status=1):
    return host.control(*words, status=status).stderr


def server(start, host, name, **keywords):
    actor = client(start, host, name, **keywords)
    actor("serve()")
    return actor


def client(start, host, name=None, **keywords):
    actor = start(host, name, **keywords)
    actor(ECHO)
    return actor


def await_reached(actor, name):
    wait_until(lambda: actor(f"reaches({name!r})") is True, lambda: f"{name}: {actor(f'reaches({name!r})')}", PATIENCE)


def memory(host):
    return f"{host.run_dir}.cluster"


def device(host):
    return trust_file.device_name(memory(host))


def identity(host):
    """All that somebody has who has taken the host over."""
    return HostCredentials(memory(host), trust_file.load(memory(host)))


def ring(host):
    return membership.load(memory(host)).ring


def forger(member, target, name):
    """What the root of a member needs to make headers: the TCP and UDP rows of a server, and the keys."""
    target.wait_service(name, 80, count=2)
    with closing(Table(f"{target.run_dir}/table", readonly=True)) as table:
        tcp, udp = sorted((row for row in table.services() if row.name == name), key=lambda row: row.proto)
    return tcp, udp, KeyRing([keys.derive(ring(member).secret, keys.HEADER)])


def is_admitted(sender, row, header):
    with suppress(ConnectionResetError), sender.namespace.call(lambda: socket.create_connection(row.real)) as sock:
        sock.settimeout(DEADLINE)
        sock.sendall(header + b"?")
        return sock.recv(1) == b"?"
    return False


def tunnel_state(host, other):
    return next((row["tunnel"] or {}).get("state") for row in host.members() if row["name"] == name_of(other))


def kill_wireguard(host):
    """With the kernel's WireGuard there is no process: then its device goes."""
    pids = pids_with_environment(f"APPSWITCH_RUN_DIR={host.run_dir}")
    if daemons := [pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "wireguard-go\n"]:
        os.kill(*daemons, signal.SIGKILL)
    else:
        host.namespace.ip(f"link delete {device(host)}")


def pid_of(host, role):
    return wait_until(lambda: host.role(role), lambda: f"a {role}")


def power_off(host):
    """What a reboot leaves of the network."""
    host.kill()
    host.namespace.ip(f"link delete {device(host)}")
    host.namespace.ip(f"route delete unreachable {tunnel.NETWORK} metric 65000")
    host.namespace.do(need("nft"), "delete", "table", "ip", device(host))


def is_clean(host):
    seen = host.namespace.ip("link") + host.namespace.ip("route") + host.namespace.do(need("nft"), "list", "ruleset")
    return "appswitch" not in seen and "247." not in seen


def in_the_clear(packets):
    """The IPv4 packets of TCP or UDP that are neither WireGuard nor TLS between the switches."""
    return [
        packet
        for packet in packets
        if packet[0] >> 4 == 4
        and packet[9] in (socket.IPPROTO_TCP, socket.IPPROTO_UDP)
        and not int.from_bytes(packet[6:8]) & 0x1FFF  # a later fragment has no ports
        and TUNNEL_PORT not in struct.unpack_from("!HH", packet, 20)
    ]


def has_marker(packets):
    return any(MARKER.encode() in packet for packet in packets)
