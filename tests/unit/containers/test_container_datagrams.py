"""What the relay binds and joins in a container's engine namespace."""

import socket

from appswitch.features.containers.relay.engine_ports import bindings
from appswitch.linux.network.proc_net import parse_memberships
from appswitch.model.address import pack
from appswitch.relay.packets.packets import text
from appswitch.relay.program import Socket


def bound(*sockets: tuple[str, int, bool], closed: int = 0, ipv6: bool = True) -> list[str]:
    served = [Socket(pack(address), port, dual) for address, port, dual in sockets]
    return [f"{text(address)} {port}" for address, port in bindings(served, lambda port: port != closed, ipv6=ipv6)]


def test_an_open_port_is_bound_in_the_families_of_its_socket() -> None:
    sockets = ("::", 7, True), ("fd00::2", 8, False), ("10.0.0.2", 9, False), ("127.0.0.1", 10, False), ("::", 11, True)
    assert bound(*sockets, closed=11) == ["0.0.0.0 7", ":: 7", ":: 8", "0.0.0.0 9"]
    assert bound(*sockets, closed=11, ipv6=False) == ["0.0.0.0 7", "0.0.0.0 9"]


def test_a_dns_server_is_reached_on_loopback_even_if_its_port_is_closed() -> None:
    assert bound(("0.0.0.0", 53, False), closed=53) == bound(("127.0.0.1", 53, False)) == ["127.0.0.1 53"]
    assert bound(("127.0.0.1", 53, False), ("10.0.0.2", 53, False)) == ["0.0.0.0 53"]
    assert bound(("10.0.0.2", 53, False), closed=53) == []


def test_memberships() -> None:
    listing = (
        "Idx\tDevice    : Count Querier\tGroup    Users Timer\tReporter\n"
        "1\tlo        :     1      V3\n\t\t\t\t020101EF     1 0:00000000\t\t0\n"
        "2\teth0      :     2      V3\n\t\t\t\tFB0000E0     1 0:00000000\t\t0\n\t\t\t\t010000E0     1 0:00000000\t\t0\n"
    )
    assert parse_memberships(listing) == {("eth0", socket.inet_aton("224.0.0.251"))}
