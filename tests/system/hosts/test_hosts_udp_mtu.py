"""A datagram that fits the path natively crosses between hosts without IP fragments."""

import time

import pytest

from support.program import wait_until
from support.released import Versions, use

pytestmark = pytest.mark.extended

_DROP_FRAGMENTS = """
table inet wall {
    chain before_reassembly {
        type filter hook prerouting priority -450
        ip frag-off & 0x3fff != 0 drop
        exthdr frag exists drop
    }
}
"""


def assert_echoed(lab, udp_on, sizes, *, filtering=None):
    """Exchange datagrams of these sizes between the first two hosts, before and after their path has been probed."""
    for host in filtering or lab:
        host.namespace.do("nft", "-f", "-", text=_DROP_FRAGMENTS)
    udp_on(lab[1], "echo")("echo(udp(7))")
    lab[0].wait_service("echo", 7)
    client = udp_on(lab[0], "client", tags=["team=media"])
    assert client("ask('echo', 7)") == "?"
    client("s = udp(); s.settimeout(20); s.connect(('echo', 7))")
    deadline = time.monotonic() + 1.5
    while time.monotonic() < deadline:
        for size in sizes:
            assert client(f"s.send(data := os.urandom({size})) and s.recv(9999) == data")


@pytest.mark.parametrize(
    ("family", "options", "longest"),
    [
        (4, (), 1472),
        (6, (), 1452),
        pytest.param(4, ("--secure",), 1472, id="secure"),
    ],
)
def test_datagrams_pass_where_fragments_are_dropped(hosts, udp_on, family, options, longest):
    lab = hosts(2, family=family)
    lab[0].up("--node-interface", "eth0", *options)
    lab[1].up("--join", lab[0].token())
    assert_echoed(lab, udp_on, range(1100, longest + 1))


def test_a_narrow_link_behind_a_router_is_discovered(hosts, udp_on):
    first, second, router = lab = hosts(3, family=4)
    router.namespace.sysctl("net/ipv4/ip_forward", 1)
    for name in ("all", "eth0"):
        router.namespace.sysctl(f"net/ipv4/conf/{name}/send_redirects", 0)
    for host, other in ((first, second), (second, first)):
        host.namespace.ip(f"route add {other.address} via {router.address} advmss 1200")  # so TCP discovers nothing
        router.namespace.ip(f"route add {host.address} dev eth0 mtu 1400")
    first.up("--node-interface", "eth0")
    second.up("--join", first.token())
    assert_echoed(lab, udp_on, range(1200, 1373))


def test_a_narrow_link_that_nothing_reports_loses_no_datagram(hosts, udp_on):
    lab = hosts(2, family=4)
    lab[0].namespace.ip("link set eth0 mtu 9000")
    lab.up()
    assert_echoed(lab, udp_on, [1432, 1472])


def test_an_acknowledged_path_carries_long_datagrams_whole(hosts, udp_on):
    lab = hosts(2, family=4)
    lab.up()
    assert_echoed(lab, udp_on, [1250])
    client = udp_on(lab[0], "counted")
    client("s = udp(); s.settimeout(20); s.connect(('echo', 7))")
    lab[1].namespace.drop("udp length 1300-1450", verdict="accept")
    wait_until(lambda: client("s.send(bytes(1250)) and len(s.recv(9999))") and lab[1].namespace.dropped() > 20, str)


@pytest.mark.extended
def test_a_released_host_receives_the_parts(hosts, udp_on, appswitch_command, public):
    _, old = lab = hosts(2)
    use(old, Versions(appswitch_command, public).released)
    lab.up()
    assert_echoed(lab, udp_on, [1472], filtering=[old])
    assert old.counters()["udp_malformed"] == 0
