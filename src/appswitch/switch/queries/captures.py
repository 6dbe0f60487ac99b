"""Tells where tcpdump sees the packets of each TCP socket, for `ps --connections`.

A program sees virtual addresses, but its packets have those of the real socket. A local connection is in the network
namespace of its client, and any other is in the host's.
"""

import socket
from collections.abc import Iterable
from functools import partial
from typing import NamedTuple

from appswitch.linux.sockets import sock_diag
from appswitch.model.address import unpack
from appswitch.switch.queries.view import View, for_each_diag_socket
from appswitch.switch.registry import ProgramEntry


class Capture(NamedTuple):
    """`pid` is a process in the socket's network namespace, or None for the host's. `filter` is a pcap-filter(7)."""

    pid: int | None
    filter: str


def captures(view: View, entries: Iterable[ProgramEntry]) -> dict[int, Capture]:
    """Return the capture of each connected TCP socket of the host and of these programs, by the socket's cookie."""
    found: dict[int, Capture] = {}

    def add(pid: int | None, netlink: socket.socket) -> None:
        for cookie, (port, (peer, peer_port)) in sock_diag.tcp_ports_and_peers(netlink).items():
            found[cookie] = Capture(pid, f"host {unpack(peer)} and port {peer_port} and port {port}")

    for entry in entries:
        for_each_diag_socket(view, [entry], partial(add, entry.pid))
    with sock_diag.open_socket() as netlink:
        add(None, netlink)  # last, because the programs of the kernel generator are in this namespace too
    return found
