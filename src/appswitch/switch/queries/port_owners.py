"""`appswitch ps --port`: which processes listen at a port. A program's listener is a Unix one, which `ss -p` and others
of the host do not know for what it is.
"""

from __future__ import annotations

from typing import Any

from appswitch.kernel import sockets as kernel_sockets
from appswitch.linux import sock_diag, socket_owners
from appswitch.model.address import unpack
from appswitch.model.exposure import Place
from appswitch.model.opening import Url
from appswitch.model.service import PROTOCOLS, UDP, Service
from appswitch.switch import published_ports
from appswitch.switch.queries.view import View, ask_programs
from appswitch.switch.registry import Entry


def at_port(view: View, services: list[Service], port: int) -> list[dict[str, Any]]:
    """Those at this port of their program, or published at this port of the host; a row for each process."""
    found = select(services, view.entries, port)
    inodes: dict[int, int] = {}
    with sock_diag.open_socket() as netlink:
        inodes |= socket_owners.unix_inodes(netlink)
    udp = {entry.number: entry for row, entry, _ in found if row.proto == UDP}
    ask_programs(view, udp.values(), lambda netlink: inodes.update(socket_owners.udp_inodes(netlink)))
    stored = kernel_sockets.listener_inodes(view.run_dir.table)
    for row, _, _ in found:
        if row.proto != UDP and (listeners := stored.get((row.program, row.bound, row.port))):
            inodes[row.cookie] = listeners.pop()
    owners = socket_owners.owners(inodes[row.cookie] for row, _, _ in found if row.cookie in inodes)
    return [
        {
            "port": row.port,
            "protocol": PROTOCOLS[row.proto],
            "pid": pid,
            "command": socket_owners.command(pid) or list(entry.argv),
            "program": entry.number,
            "uid": entry.identity.uid,
            "name": row.name,
            "part": row.part,
            "vip": unpack(row.vip),
            "bound": unpack(row.bound),
            "published": [str(place) for place in places],
        }
        for row, entry, places in found
        for pid in owners.get(inodes.get(row.cookie, 0)) or [entry.pid]
    ]


def select(services: list[Service], entries: list[Entry], port: int) -> list[tuple[Service, Entry, list[Place | Url]]]:
    """The services that are meant, each with its program and where it is published."""
    programs = {entry.number: entry for entry in entries}
    found = []
    for row in sorted(services, key=lambda row: (row.port, row.proto, row.since)):
        if (entry := programs.get(row.program)) is not None:
            places = published_ports.leading_to(entry, row, services)
            if port in (row.port, *(place.host_port for place in places)):
                found.append((row, entry, places))
    return found
