"""Ends the established TCP connections that the policy forbids. The relay does the same for UDP.

Each host judges the connections of its own clients, for it knows both sides of these. Of its servers' connections it
judges those that no other host does: from outside, and from hosts that know groups only.
"""

from __future__ import annotations

import glob
import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux import libc, namespace, pidfd, procfs
from appswitch.linux.sockopt import SO_COOKIE
from appswitch.model.access import caller
from appswitch.model.address import pack
from appswitch.model.identity import Tags, behind
from appswitch.model.party import Party, outsider
from appswitch.model.policy import GROUP
from appswitch.model.resolve import where
from appswitch.model.service import TCP
from appswitch.switch.queries.view import View
from appswitch.table.store import Table
from appswitch.trap.sockets import EGRESS, INGRESS, OF_HOST, REMOTE, End, read_ends

_DNS = 53
_UNSPEC = bytes(16)


class CutResult(NamedTuple):
    ended: int
    unjudged: list[str]


def cut(view: View, table: Table) -> CutResult:
    connections = _Connections(view, table)
    ended = set()
    for sock in _sockets(view):
        with suppress(OSError):  # it has ended by itself
            end = connections.ends.get(int.from_bytes(sock.getsockopt(socket.SOL_SOCKET, SO_COOKIE, 8), "little"))
            if end is not None and connections.is_forbidden(end, sock):
                _end(sock)
                ended.add(end.cookie)
    return CutResult(len(ended), [])


def _sockets(view: View) -> Iterator[socket.socket]:
    """Copies of those that the programs' processes have open."""
    places = set()
    for entry in view.entries:
        with suppress(OSError):
            places.add(namespace.of_socket(entry.fds["diags"][1]))
    for pid in procfs.processes():
        for number in _socket_numbers(pid) if procfs.network_namespace(pid) in places else ():
            if (fd := pidfd.copy_of(pid, number)) >= 0:
                with suppress(OSError), socket.socket(fileno=fd) as sock:
                    yield sock


def _socket_numbers(pid: int) -> list[int]:
    found = []
    with suppress(OSError):  # the process has ended
        for name in os.listdir(f"/proc/{pid}/fd"):
            with suppress(FileNotFoundError):
                if os.readlink(f"/proc/{pid}/fd/{name}").startswith("socket:"):
                    found.append(int(name))
    return found


def _end(sock: socket.socket) -> None:
    """By a reset where there is one: what was cut short must not look complete."""
    try:
        libc.call("connect", sock.fileno(), _UNSPEC, len(_UNSPEC))
    except OSError:
        sock.shutdown(socket.SHUT_RDWR)


class _Connections:
    def __init__(self, view: View, table: Table) -> None:
        self._table, self._access = table, table.policy.access()
        self._identities = {entry.number: entry.identity for entry in view.entries}
        ends = (end for path in glob.glob(f"{glob.escape(view.run_dir.state)}/ends-*") for end in read_ends(path))
        self.ends = {end.cookie: end for end in ends if end.program in self._identities}
        # Ports are used again: the last socket is the one that may live.
        self._accepted = {
            (where(self._identities[end.program], end.local[0])[0], end.local[1], end.peer): end.program
            for _, end in sorted(self.ends.items())
            if end.server and end.kind not in OF_HOST
        }
        self._hosts = {pack(member["address"].partition("%")[0]): name for name, member in table.members().items()}

    def is_forbidden(self, end: End, sock: socket.socket) -> bool:
        """OSError when it is not connected."""
        own, peer = self._access.party(self._identities[end.program]), sock.getpeername()
        real = (pack(peer[0].partition("%")[0]), peer[1]) if end.kind == REMOTE else (b"", 0)
        if end.server:
            verdicts = [self._access.verdict(each, own, end.local[1], TCP) for each in self._clients(end, own, real)]
        else:
            verdicts = [self._access.verdict(own, each, end.peer[1], TCP) for each in self._servers(end, own, real)]
        return bool(verdicts) and not any(verdict.allowed for verdict in verdicts)

    def _clients(self, end: End, own: Party, real: tuple[bytes, int]) -> list[Party]:
        """Who the client may be; none if it is judged at the other end."""
        if end.kind == INGRESS:
            return [outsider(end.peer[0])]
        host = self._hosts.get(real[0], "")
        if not self._access.groups_only(host):
            return []
        tags = {row.tags for row in self._table.under(behind(end.peer[0])) if row.host == host} or {_groups(own)}
        return [caller(None, end.peer[0], each, self._identities[end.program].vip) for each in tags]

    def _servers(self, end: End, own: Party, real: tuple[bytes, int]) -> list[Party]:
        """Who the server may be."""
        vip, port = where(self._identities[end.program], end.peer[0])[0], end.peer[1]
        if port == _DNS:
            return []
        if end.kind not in OF_HOST:
            if program := self._accepted.get((vip, port, end.local)):
                return [self._access.party(self._identities[program])]
            return [self._access.party(who) for who in self._identities.values() if who.vip == vip]
        claims = self._table.claims(vip)
        if end.kind == EGRESS or not claims:
            return [outsider(end.peer[0])]
        host = self._hosts.get(real[0])
        rows = [row for row in self._table.under(vip) if row.remote and host in (None, row.host)]
        if rows := [row for row in rows if row.real[1] == real[1] and row.proto == TCP] or rows:
            return list(map(self._access.party, rows))
        # It listens no more, and its tags have gone with its rows.
        return [
            Party(claim.name or "", vip, _groups(own), claim.uid, self._access.user_name(claim.host, claim.uid), host)
            for claim in claims
        ]


def _groups(party: Party) -> Tags:
    return tuple(tag for tag in party.tags if tag[0] == GROUP)
