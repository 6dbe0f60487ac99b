"""The reference sockets that answer for a Unix pair's options."""

import socket
from pathlib import Path

import pytest

from appswitch.linux.isolation import namespace
from appswitch.linux.network import netlink
from appswitch.trap.option_oracle import OptionOracle
from support import needs
from system.linux.children import AS_ROOT, in_child


@pytest.mark.parametrize("listening", [True, False])
def test_there_is_one_for_ipv6_although_the_hosts_loopback_has_none(listening):
    def family_of_reference():
        namespace.enter(user=not AS_ROOT)
        Path("/proc/sys/net/ipv6/conf/lo/disable_ipv6").write_text("1")
        with netlink.RouteSocket() as route:
            route.ask(netlink.link_message(socket.if_nametoindex("lo"), up=True))
        return OptionOracle().get(socket.AF_INET6, listening).family

    needs.writable_sysctls()
    assert in_child(family_of_reference) == socket.AF_INET6
