"""The address that a host shows to the others."""

import socket

import pytest

from appswitch.cluster.underlay import NoAddress, choose, source_address_for
from appswitch.linux.network import addresses
from appswitch.linux.network.addresses import InterfaceAddress

THERE = [
    InterfaceAddress("lo", "127.0.0.1", True, False),
    InterfaceAddress("eth0", "fe80::1", True, True),
    InterfaceAddress("eth0", "2001:db8::1", True, False),
    InterfaceAddress("eth0", "10.0.0.2", False, False),
    InterfaceAddress("eth0", "10.0.0.1", True, False),
    InterfaceAddress("eth1", "2001:db8:1::7", False, False),
    InterfaceAddress("eth1", "2001:db8:1::1", True, False),
    InterfaceAddress("wg0", "fe80::2", True, True),
    InterfaceAddress("appswitch162e29", "247.1.2.3", True, False),
]


@pytest.mark.parametrize(
    ("wanted", "now", "chosen"),
    [
        ("eth0", "", "10.0.0.1"),
        ("eth0", "10.0.0.2", "10.0.0.2"),
        ("eth0", "2001:db8::1", "2001:db8::1"),
        ("eth0", "10.9.9.9", "10.0.0.1"),
        ("eth0", "2001:db8::9", "2001:db8::1"),
        ("eth1", "", "2001:db8:1::1"),
        ("10.0.0.2", "10.0.0.1", "10.0.0.2"),
        ("2001:0db8::0001", "", "2001:db8::1"),
        ("lo", "", "127.0.0.1"),
    ],
)
def test_address_selection(wanted, now, chosen):
    assert choose(wanted, THERE, now) == chosen


@pytest.mark.parametrize(
    ("wanted", "words"),
    [
        ("eth9", "no interface eth9 with an address: bring it up, or choose one of lo, eth0, eth1, wg0$"),
        ("wg0", "no address other than link-local ones"),
        ("10.0.0.3", r"no address 10\.0\.0\.3: choose one that it has \(2001:db8::1, 10.*:1::1\)"),
    ],
)
def test_a_missing_address_gets_an_error_message(wanted, words):
    with pytest.raises(NoAddress, match=words):
        choose(wanted, THERE)


def test_the_address_family_cannot_change():
    with pytest.raises(NoAddress, match=r"eth1 has no address of the family of 10\.0\.0\.1"):
        choose("eth1", THERE, "10.0.0.1")
    with pytest.raises(NoAddress):
        source_address_for([("127.0.0.1", 1)], "2001:db8::1")


def test_the_kernel_is_asked_for_a_source_address():
    assert source_address_for([("127.0.0.1", 1)]) == "127.0.0.1"
    with pytest.raises(NoAddress, match="none is known"):
        source_address_for([])


def test_addresses_and_their_changes_are_read_from_the_kernel():
    found = addresses.assigned()
    assert InterfaceAddress("lo", "127.0.0.1", True, False, 8) in found
    with addresses.watch() as watched, pytest.raises(BlockingIOError):
        watched.recv(1, socket.MSG_PEEK)
