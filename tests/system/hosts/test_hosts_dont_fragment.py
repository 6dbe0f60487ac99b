"""Datagrams above the MTU of the path to the outside leave in fragments, unless their socket forbids that."""

from itertools import count
from pathlib import Path
from socket import IPPROTO_IP, IPPROTO_IPV6, SO_REUSEPORT, SOL_SOCKET

import pytest

from appswitch.linux.sockets.sockopt import (
    IP_MTU_DISCOVER,
    IPV6_DONTFRAG,
    IPV6_MTU_DISCOVER,
    PMTUDISC_DO,
    PMTUDISC_PROBE,
    PMTUDISC_WANT,
)
from appswitch.relay.dont_fragment import MAX_OPTIONS
from support import modes
from support.internet import Internet

pytestmark = pytest.mark.slow

MTU = 1300
V4, V6, MAPPED = "198.51.100.{}", "2001:db8:2::{}", "::ffff:198.51.100.{}"
DO4, DO6 = (IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_DO), (IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_DO)
_numbers = count(100)


@pytest.fixture(scope="module")
def internet(appswitch_command):
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    lab = Internet(appswitch_command)
    try:
        [host] = lab
        host.namespace.ip(f"link set eth0 mtu {MTU}")
        lab.outside.ip(f"link set eth0 mtu {MTU}")
        host.up()
        yield lab
    finally:
        lab.close()


@pytest.fixture
def sender(internet, udp_on):
    [host] = internet
    actor = udp_on(host, "sender")
    actor((Path(__file__).parent / "src/long_datagrams.py").read_text())
    return actor


def new_server(internet, pattern):
    """Return the address of an echo server whose path no program has measured yet."""
    address = pattern.format(next(_numbers))
    internet.serve(address.removeprefix("::ffff:"), 7)
    return address


@pytest.mark.extended
def test_only_sockets_that_forbid_fragments_learn_the_mtu(internet, sender):
    for pattern, setting in [
        (V4, DO4),
        (V4, (IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_PROBE)),
        (MAPPED, DO4),
        (V6, DO6),
        (V6, (IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_PROBE)),
        (V6, (IPPROTO_IPV6, IPV6_DONTFRAG, 1)),
    ]:
        server = new_server(internet, pattern)
        assert sender(f"first_datagram_arrives(ordinary := connected({server!r}))")
        assert sender(f"outcome(connected({server!r}, {setting}))") == MTU, (server, setting)
        assert sender("outcome(ordinary)") == "arrives"
        assert sender(f"first_datagram_arrives(connected({server!r}))")


def test_fragments_leave_if_the_option_does_not_apply(internet, sender):
    for pattern, settings in [
        (V6, [DO4]),
        (MAPPED, [DO6]),
        (V4, [DO4, (IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_WANT)]),
        (V4, [(SOL_SOCKET, SO_REUSEPORT, 1), DO4]),  # an ordinary socket may share its port
    ]:
        assert sender(f"outcome(connected({new_server(internet, pattern)!r}, *{settings}))") == "arrives", settings


def test_an_ordinary_socket_that_takes_over_the_port_loses_nothing(internet, sender):
    for pattern, setting in (V4, DO4), (V6, DO6):
        server = new_server(internet, pattern)
        assert sender(f"outcome(old := connected({server!r}, {setting}, port=5000))") == MTU
        sender("old.close()")
        assert sender(f"first_datagram_arrives(new := connected({server!r}, port=5000))")
        sender("new.close()")


@pytest.mark.extended
def test_closed_sockets_do_not_displace_the_option_of_an_open_one(internet, sender):
    server = new_server(internet, V4)
    sender(f"kept = connected({server!r}, {DO4})")
    sender(f"ordinary = connected({server!r})")
    # Each exchange makes the relay read its queue of options, which is short.
    sender(f"""
for number in range({MAX_OPTIONS} + 500):
    connected({server!r}, {DO4}).close()
    if number % 4 == 0:
        first_datagram_arrives(ordinary)
""")
    assert sender("outcome(kept)") == MTU
    assert internet[0].counters()["udp_options_evicted"] == 0
