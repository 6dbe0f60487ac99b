"""Answers `appswitch ps --port`: finds the processes that listen on a port.

The switch replaces a program's TCP listener with a Unix socket, so host tools such as `ss -p` cannot show its port.
"""

from appswitch.linux.process import procfs, program_processes
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import unpack
from appswitch.model.apps.opening import Url
from appswitch.model.apps.url_names import UrlNames
from appswitch.model.options.exposure import PublishedSocket
from appswitch.model.service import PROTOCOLS, UDP, Service
from appswitch.switch import published_ports
from appswitch.switch.queries.rows import PortOwnerRow
from appswitch.switch.queries.view import View, for_each_diag_socket
from appswitch.switch.registry import ProgramEntry


def at_port(view: View, services: list[Service], port: int, names: UrlNames) -> list[PortOwnerRow]:
    """Return a row for each process that listens on `port`, or whose service is published on that port of the host."""
    matching = _select(services, view.entries, port, names)
    with sock_diag.open_socket() as netlink:
        inodes = sock_diag.unix_listener_inodes(netlink)  # by socket cookie
    udp_programs = {entry.number: entry for row, entry, _ in matching if row.proto == UDP}
    for_each_diag_socket(view, udp_programs.values(), lambda netlink: inodes.update(sock_diag.udp_inodes(netlink)))
    kernel_listeners = view.sockets.listener_inodes(view.run_dir.table)
    vips = {row.program: row.vip for row, _, _ in matching}
    listed = {(row.program, row.bound, row.port) for row in services}
    for program, address, own_port in kernel_listeners.keys() - listed:
        if program in vips:  # it has bound its hostname, for which its row has the virtual IP
            found = kernel_listeners[program, address, own_port]
            kernel_listeners.setdefault((program, vips[program], own_port), found)
    for row, _, _ in matching:
        if row.proto != UDP and (listeners := kernel_listeners.get((row.program, row.bound, row.port))):
            inodes[row.cookie] = listeners.pop()
    owners = program_processes.socket_owners(inodes[row.cookie] for row, _, _ in matching if row.cookie in inodes)
    return [
        {
            "port": row.port,
            "protocol": PROTOCOLS[row.proto],
            "pid": pid,
            "command": procfs.command(pid) or list(entry.argv),
            "program": entry.number,
            "uid": entry.identity.uid,
            "name": row.name,
            "part": row.part,
            "vip": unpack(row.vip),
            "bound": unpack(row.bound),
            "published": [str(endpoint) for endpoint in endpoints],
        }
        for row, entry, endpoints in matching
        for pid in owners.get(inodes.get(row.cookie, 0)) or [entry.pid]
    ]


def _select(
    services: list[Service], entries: list[ProgramEntry], port: int, names: UrlNames
) -> list[tuple[Service, ProgramEntry, list[PublishedSocket | Url]]]:
    """Return the services that match `port`, each with its program and the endpoints where it is published."""
    programs = {entry.number: entry for entry in entries}
    matching = []
    for row in sorted(services, key=lambda row: (row.port, row.proto, row.since)):
        if (entry := programs.get(row.program)) is not None:
            endpoints = published_ports.leading_to(entry, row, services, names)
            if port in (row.port, *(endpoint.host_port for endpoint in endpoints)):
                matching.append((row, entry, endpoints))
    return matching
