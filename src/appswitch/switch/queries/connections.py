"""Lists the open connections of this host's programs, for `ps --connections`, `inspect` and `top`.

Each row has one socket, as its program sees it. Sockets are recorded in the `ends-*` files or, if BPF handles the
program's calls, in BPF maps. The files may be stale, so sock_diag(7) tells which sockets still exist. A *part* is one
program of an application, such as `shop/api`. All parts of an application share one virtual IP.

A row's *capture* tells where tcpdump sees the socket's packets. A program sees virtual addresses, but its packets have
those of the real socket. A local connection is in the network namespace of its client, and any other is in the host's.
"""

import os
import socket
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cache, partial
from socket import IPPROTO_TCP
from typing import NamedTuple

from appswitch.linux.isolation import other_namespace
from appswitch.linux.sockets import sock_diag
from appswitch.model.address import pack, show, unpack
from appswitch.model.apps import app_tags
from appswitch.model.identity import Identity
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.switch.api import documents
from appswitch.switch.queries.view import View, for_each_diag_socket
from appswitch.switch.registry import ProgramEntry
from appswitch.table import redirects
from appswitch.table.connections.ends import EGRESS, INGRESS, KINDS, TCP, UNIX, SocketRecord, read_ends
from appswitch.table.store import Table


class _Capture(NamedTuple):
    """`pid` is a process in the socket's network namespace, or None for the host's. `filter` is a pcap-filter(7)."""

    pid: int | None
    filter: str


class RealSockets(NamedTuple):
    """What the kernel tells about the real TCP sockets, by their cookies: the other host, and where the packets are."""

    hosts: Mapping[int, str] = {}
    captures: Mapping[int, _Capture] = {}


def connections(
    view: View, table: Table | None = None, *, awaited: Collection[int] = ()
) -> list[documents.ConnectionBase]:
    """Return the open connections. They have their `peer_host` and captures only with `table`.

    For the servers in `awaited`, whose stop waits for their connections, every namespace is searched in case of doubt.
    """
    files = sorted(name for name in os.listdir(view.run_dir.state) if name.startswith("ends-"))
    ends = [end for name in files for end in read_ends(f"{view.run_dir.state}/{name}")]
    kernel_ends = view.sockets.connections(view.run_dir.table)
    if not (ends or kernel_ends):
        return []
    labels = {entry.number: entry.identity.label for entry in view.entries}
    involved = involved_programs(ends, {entry.number: entry.identity for entry in view.entries})
    captured = _find_captures(view, [entry for entry in view.entries if entry.container or entry.number in involved])
    if has_missing_socket(ends, awaited, captured):
        captured = _find_captures(view, view.entries)
    real = RealSockets() if table is None else RealSockets(_peer_hosts(table), captured)
    rows = live_connections(ends, labels, lambda kind: _live_cookies(view, kind, captured), real)
    rows += [_row(end, labels[end.program], way, real) for end, way, _ in kernel_ends if end.program in labels]
    return sorted(rows, key=lambda row: row["program"])


def involved_programs(ends: list[SocketRecord], identities: Mapping[int, Identity]) -> set[int]:
    """Return the programs whose network namespaces may have the TCP sockets of these ends.

    To list the sockets of one namespace, the kernel scans those of all, which takes a millisecond or more. A server's
    socket is in its client's namespace, even after the client has closed its own, whose record may then be gone.
    """
    tcp_ends = [end for end in ends if end.kind != UNIX and end.program in identities]
    own_vips = {identities[end.program].vip for end in tcp_ends}  # a client at loopback has its server's
    clients = {end.peer[0] for end in tcp_ends if end.server}
    return {
        number
        for number, identity in identities.items()
        if identity.vip in own_vips or identity.source4 in clients or identity.source6 in clients
    }


def has_missing_socket(ends: list[SocketRecord], servers: Collection[int], found: Collection[int]) -> bool:
    """Return whether one of these servers may have a local TCP connection whose cookie is not among those `found`.

    The socket has usually been closed. But `involved_programs` also misses a client that has used another address than
    its own, and has closed its end.
    """
    served = (end for end in ends if end.server and end.kind == TCP and end.program in servers)
    return any(not end.closed and end.cookie not in found for end in served)


def live_connections(
    ends: list[SocketRecord], labels: dict[int, str], live_cookies: Callable[[int], set[int]], real: RealSockets
) -> list[documents.ConnectionBase]:
    """Return rows for the ends whose sockets still exist. `live_cookies` returns the existing sockets of a kind."""
    cookies = {kind: live_cookies(kind) for kind in {end.kind for end in ends}}
    return [
        _row(end, labels[end.program], KINDS[end.kind], real)
        for end in sorted(ends, key=lambda end: (end.program, end.local, end.peer))
        if not end.closed and end.program in labels and end.cookie in cookies[end.kind]
    ]


def _row(end: SocketRecord, label: str, transport: str, real: RealSockets) -> documents.ConnectionBase:
    name, part = app_tags.split(label)
    capture = real.captures.get(end.cookie)
    return {
        "program": end.program,
        "name": name,
        "part": part,
        "local": show(*end.local),
        "peer": show(*end.peer),
        "side": "server" if end.server else "client",
        "transport": transport,
        "peer_host": None if end.kind == EGRESS else real.hosts.get(end.cookie),
        "capture_pid": capture.pid if capture else None,
        "capture_filter": capture.filter if capture else None,
    }


def _find_captures(view: View, entries: Iterable[ProgramEntry]) -> dict[int, _Capture]:
    """Return the capture of each connected TCP socket of the host and of these programs, by the socket's cookie."""
    found: dict[int, _Capture] = {}

    def add(pid: int | None, netlink: socket.socket) -> None:
        for cookie, (port, (peer, peer_port)) in sock_diag.tcp_ports_and_peers(netlink).items():
            found[cookie] = _Capture(pid, f"host {unpack(peer)} and port {peer_port} and port {port}")

    for entry in entries:
        for_each_diag_socket(view, [entry], partial(add, entry.pid))
    with sock_diag.open_socket() as netlink:
        add(None, netlink)  # last, because the programs of the kernel generator are in this namespace too
    return found


def _peer_hosts(table: Table) -> dict[int, str]:
    """Return the other host that each TCP socket of this host's network is connected to, by the socket's cookie."""
    names = {
        pack(member["address"].partition("%")[0]): name for name, member in table.members().items() if not member["own"]
    }
    if not names:
        return {}
    with sock_diag.open_socket() as netlink:
        peers = sock_diag.tcp_peers(netlink)
    return {cookie: names[address] for cookie, (address, _) in peers.items() if address in names}


def _live_cookies(view: View, kind: int, captured: Mapping[int, _Capture]) -> set[int]:
    """Return the cookies (SO_COOKIE) of the existing sockets that may belong to an end of this kind."""
    if kind == UNIX:
        with sock_diag.open_socket() as netlink:
            return sock_diag.unix_cookies(netlink)
    cookies = set(captured)
    for entry in view.entries:
        if entry.container and kind in (INGRESS, EGRESS):  # look in the container engine's network namespace too
            with other_namespace.of_socket(entry.engine_socket), sock_diag.open_socket() as netlink:
                cookies |= sock_diag.tcp_cookies(netlink)
    return cookies


def virtual_endpoint(table: Table, program: Identity, endpoint: str) -> tuple[bytes, int]:
    """Return the virtual IP and port that a row's `local` or `peer` means to a program. Loopback means its own."""
    address, _, port = endpoint.rpartition(":")
    vip, _ = vip_and_destination(program, pack(address.strip("[]")))
    redirect = redirects.find(table, program, None, vip, int(port), IPPROTO_TCP)
    return redirect.vip if redirect else vip, int(port)


def connections_with_peer_parts(view: View, table: Table) -> list[documents.Connection]:
    """Add `peer_part`: the part with the opposite end if that is local, else the port's only listener, else None."""
    ends = connections(view, table)
    identities = {entry.number: entry.identity for entry in view.entries}
    server_at = cache(lambda program, endpoint: virtual_endpoint(table, identities[program], endpoint))

    @cache
    def listener_labels(vip: bytes, port: int) -> set[str | None]:
        listeners, _ = table.lookup(vip, port)
        return {row.label for row in listeners}

    def connection_key(end: documents.ConnectionBase) -> tuple[tuple[bytes, int], str]:
        """Return a key that both ends share. It uses the virtual IP, because each application has its own loopback."""
        client, server = (end["peer"], end["local"]) if end["side"] == "server" else (end["local"], end["peer"])
        return server_at(end["program"], server), client

    owners: defaultdict[tuple[object, bool], set[str | None]] = defaultdict(set)
    for end in ends:
        owners[connection_key(end), end["side"] == "client"].add(app_tags.row_label(end))

    def peer_part(end: documents.ConnectionBase) -> str | None:
        key = connection_key(end)
        is_client = end["side"] == "client"
        labels = owners.get((key, not is_client)) or (listener_labels(*key[0]) if is_client else set())
        label = next(iter(labels)) if len(labels) == 1 else None
        return label if label and app_tags.split(label)[1] else None

    return [{**end, "peer_part": peer_part(end)} for end in ends]
