"""Datagrams to the outside keep their hop limit and ECN mark, and replies keep their mark."""

import socket
import sys
from pathlib import Path

import pytest

from support.program import DEADLINE, wait_until
from system.grants.world import GIT4, GIT6, OPEN, world
from system.service.acting import source

pytestmark = pytest.mark.slow
one_host = pytest.mark.not_in("secure", reason="has one host")

IP_RECVTTL = 12


def probe(internet, client, address, hop_limits):
    """Return for each datagram the hop limit and mark that arrive, and the mark of its reply, which alternates."""
    if ":" in address:
        family, level, mark = socket.AF_INET6, socket.IPPROTO_IPV6, socket.IPV6_TCLASS
        receiving = socket.IPV6_RECVHOPLIMIT, socket.IPV6_RECVTCLASS
    else:
        family, level, mark = socket.AF_INET, socket.IPPROTO_IP, socket.IP_TOS
        receiving = IP_RECVTTL, socket.IP_RECVTOS
    seen = []
    with internet.outside.call(lambda: socket.socket(family, socket.SOCK_DGRAM)) as server:
        server.bind((address, 0))
        server.settimeout(DEADLINE)
        for option in receiving:
            server.setsockopt(level, option, 1)
        client(source("ip_header"))
        client(f"c = open_probe{server.getsockname()[:2]}")
        for number, hop_limit in enumerate(hop_limits):
            client(f"send_probe(c, {hop_limit})")
            _, control, _, peer = server.recvmsg(100, 100)
            server.setsockopt(level, mark, 2 + number % 2)
            server.sendto(b"reply", peer)
            seen.append((*(int.from_bytes(data, sys.byteorder) for _, _, data in control), client("reply_mark(c)")))
    return seen


@one_host
def test_both_fields_pass(internet, client_on):
    client = client_on(internet[0])
    for address in (GIT4, GIT6):
        assert probe(internet, client, address, [5, 255, 64, 1]) == [(5, 1, 2), (255, 1, 3), (64, 1, 2), (1, 1, 3)]


@one_host
def test_a_router_reports_that_the_hop_limit_has_run_out(internet, client_on):
    client = client_on(internet[0])
    client(source("ip_header"))
    internet.outside.ip("link add beyond up type veth peer name end")
    internet.outside.ip("link set end up")
    for version, address, error in ((4, "192.0.2.200", [11, "10.77.0.254"]), (6, "2001:db8::200", [3, "fd77::fe"])):
        setting = Path(f"/proc/sys/net/ipv{version}/conf/all/forwarding")
        internet.outside.call(lambda setting=setting: setting.write_text("1"))
        internet.outside.ip(f"route add {address} dev beyond")
        client(f"c = open_probe({address!r}, 33434); send_probe(c, 1)")
        assert client("router_error(c)") == [*error, "probe"]


def test_marks_and_direct_dns_pass_a_gateway(appswitch_command, client_on):
    with world(appswitch_command, 2) as internet:
        gateway, host = internet
        internet.serve(GIT4, 53)
        gateway.up("--node-interface", "eth0", "--egress-gateway")
        host.up("--join", gateway.token(), "--egress", "gateway")
        host.namespace.ip("route del default")
        client = client_on(host, options=["--direct-dns"])
        wait_until(lambda: client("reach('git.test')") == OPEN, host.describe)
        assert client("reach('git.test', 53)") == OPEN
        for address in (GIT4, GIT6):
            assert probe(internet, client, address, [64, 64]) == [(64, 1, 2), (64, 1, 3)]
