"""Who is at the other end of a connection, with the tags that it has now.

The table does not tell: it has no row for a client, or for a server that has closed its listener. So the peer's host is
asked for its programs and, if several of them could be meant, for their connections.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Any

from appswitch.control.requests import ListPrograms
from appswitch.model.address import is_link_local, is_loopback, pack, show, unpack
from appswitch.model.identity import link_local
from appswitch.model.policy.party import Party, outsider
from appswitch.model.policy.verdict import caller
from appswitch.model.routing.resolve import where
from appswitch.model.service import TCP, Service
from appswitch.switch import member_list, other_hosts
from appswitch.switch.policy import inventory
from appswitch.switch.policy.cut_sockets import Address
from appswitch.switch.policy.cut_verdict import Peer
from appswitch.switch.queries.view import View
from appswitch.switch.registry import Entry
from appswitch.table import gateways
from appswitch.table.ends import EGRESS, INGRESS, OF_HOST, REMOTE, End
from appswitch.table.store import Table
from appswitch.trap.options import GATEWAY

#: A `Peer.doubt`.
EXITED = "the other program has exited"
_THIS_HOST = ""

Key = tuple[bytes, Address, Address]
"""The same for both ends of a connection: the server's virtual IP, the client's address, the server's."""


class Peers:
    """`entries`: this host's programs; call `refresh` after a change. `existing`: of `cut_sockets.existing`."""

    def __init__(
        self, view: View, table: Table, entries: Mapping[int, Entry], existing: Mapping[int, Address | None]
    ) -> None:
        self._view, self._table, self._existing = view, table, existing
        self._access = table.policy.access()
        self._entries = entries
        self._hosts_at: dict[bytes, list[str]] = defaultdict(list)
        self._members = table.members()
        for name, member in self._members.items():
            if member_list.is_switch(member) and (member["state"] != "left" or member.get("standby")):
                self._hosts_at[_packed(member["address"])].append(_THIS_HOST if member["own"] else name)
        places = [one.connections.address for one in gateways.gateways(table.records, "") if one.connections]
        self._egress_gateways = {(_packed(address), port) for address, port in places}
        #: By host and number; None for a host that does not tell.
        self._programs: dict[str, dict[int, Party] | None] = {}
        self._local_ends: dict[tuple[Key, bool], dict[int, int]] = defaultdict(dict)
        self._remote_ends: dict[str, dict[tuple[str, str, bool], set[int]]] = {}

    def refresh(self) -> None:
        """Forget what hosts have answered. Silent ones are not asked again."""
        self._programs = {host: None for host, programs in self._programs.items() if programs is None}
        self._programs[_THIS_HOST] = {number: self._access.party(one.identity) for number, one in self._entries.items()}
        self._remote_ends.clear()

    def add(self, ends: Iterable[End]) -> None:
        """Learn of ends on this host."""
        for end in ends:
            self._local_ends[self.key(end), end.server][end.cookie] = end.program

    def ask_hosts_of(self, ends: Iterable[End]) -> None:
        """Ask the hosts that these lead to all at once, so that their timeouts do not add up."""
        reals = filter(None, (self._existing.get(end.cookie) for end in ends if end.kind == REMOTE))
        self._load_programs({host for real in reals for host in self._hosts_at.get(real[0], ())})

    def key(self, end: End) -> Key:
        client, server = (end.peer, end.local) if end.server else (end.local, end.peer)
        return where(self._entries[end.program].identity, server[0])[0], client, server

    def of(self, end: End, real: Address | None, *, exact: bool) -> list[Peer]:
        """Everybody it may be; at least one. `real`: the socket's peer. `exact`: spend a request to narrow it down."""
        sandboxes = self._table.sandboxes
        own = sandboxes.get((self._table.program(end.program) or {}).get("sandbox", 0))
        is_virtual = self._table.names_of(end.peer[0]) is not None
        by_host = own is None and end.kind in (INGRESS, EGRESS)
        if not (is_virtual or by_host) and (known := sandboxes.at(end.peer[0], own)) is not None:
            owners = () if end.kind in OF_HOST else self._local_owners(end, known.vip)
            parties = [self._access.party(self._entries[number].identity) for number in owners]
            return [Peer(party, routed=True) for party in parties or [known.party(self._access)]]
        routed = own is not None and end.server and own.attachment(end.local[0]) is not None
        return [peer._replace(routed=routed) for peer in self._by_virtual_ip(end, real, exact)]

    def _by_virtual_ip(self, end: End, real: Address | None, exact: bool) -> list[Peer]:
        outside, entry = Peer(outsider(end.peer[0])), self._entries[end.program]
        if end.kind in (INGRESS, EGRESS) or (end.kind == REMOTE and not end.server and real in self._egress_gateways):
            return [outside]
        vip, hosts = where(entry.identity, end.peer[0])[0], [_THIS_HOST]
        if end.kind == REMOTE:
            # A host with several addresses may connect from any of them.
            hosts = (
                self._hosts_at.get(real[0] if real else b"")
                or sorted({claim.host for claim in self._table.claims(vip)})
                or [_THIS_HOST, *other_hosts.names(self._table)]
            )
            self._load_programs(hosts)
        if exact and len(hosts) > 1:  # a socket of the kernel generator does not show its real peer
            hosts = [host for host in hosts if self._has_other_end(host, end, vip)] or hosts
        found = [peer for host in hosts for peer in self._on_host(host, end, vip, real, exact)]
        found = found or [Peer(Party(address=_certain(vip)), EXITED)]
        may_leave = end.kind == REMOTE and not end.server and entry.options.egress == GATEWAY
        if may_leave and not self._table.claims(vip) and ip_address(unpack(vip)) not in self._view.network:
            if real is not None and is_loopback(real[0]):  # a placeholder (linux/placeholder.py)
                return [outside]
            found.append(outside)  # by a gateway that has moved or failed since
        return found

    def _has_other_end(self, host: str, end: End, vip: bytes) -> bool:
        if host == _THIS_HOST:
            return bool(self._local_owners(end, vip))
        return self._programs[host] is not None and bool(self._remote_owners(host, end))

    def _on_host(self, host: str, end: End, vip: bytes, real: Address | None, exact: bool) -> list[Peer]:
        programs = self._programs[host]
        if programs is None:
            return self._from_table(host, end, vip, real)
        if host == _THIS_HOST and (owners := self._local_owners(end, vip)):
            return [Peer(programs[number]) for number in owners]
        numbers = {
            number
            for number, party in programs.items()
            if party.address == vip or (party.address and is_link_local(vip) and link_local(party.address) == vip)
        }
        if exact and len(numbers) > 1:
            listening = {row.program for row in self._listeners(host, end, vip, real)}
            numbers = numbers & self._remote_owners(host, end) or numbers & listening or numbers
        return [Peer(programs[number]) for number in numbers]

    def _local_owners(self, end: End, vip: bytes) -> set[int]:
        if owners := self._local_ends.get((self.key(end), not end.server)):
            # Ports are reused: a closed socket counts only if there is no open one.
            return {owners[cookie] for cookie in owners if cookie in self._existing} or {owners[max(owners)]}
        is_health_check = end.server and end.kind != REMOTE and vip == self._entries[end.program].identity.vip
        return {end.program} if is_health_check else set()

    def _remote_owners(self, host: str, end: End) -> set[int]:
        if host not in self._remote_ends:
            owners = self._remote_ends[host] = defaultdict(set)
            for row in self._ask([host], ListPrograms(connections=True)).get(host, ()):
                match row:
                    case {"program": int(number), "local": str(local), "peer": str(peer), "side": side}:
                        owners[local, peer, side == "server"].add(number)
        return self._remote_ends[host][show(*end.peer), show(*end.local), not end.server]

    def _listeners(self, host: str, end: End, vip: bytes, real: Address | None) -> list[Service]:
        """The rows that a client's end may have connected to."""
        return [
            row
            for row in ([] if end.server else self._table.under(vip))
            if (row.host, row.port, row.proto) == (host, end.peer[1], TCP)
            and (end.kind != REMOTE or real is None or row.real[1] == real[1])
        ]

    def _from_table(self, host: str, end: End, vip: bytes, real: Address | None) -> list[Peer]:
        """For a host that is too old to be asked, or does not answer."""
        if rows := self._listeners(host, end, vip, real):
            return [Peer(self._access.party(row)) for row in rows]
        # A failed host's records are gone, so that it looks like an old one.
        old = self._access.groups_only(host) and self._members.get(host, {}).get("state") == "alive"
        doubt = f"host {host} {'is too old to tell' if old else 'does not tell'} the other program's tags"
        if old and end.server:
            client = caller(None, end.peer[0], (), self._entries[end.program].identity.vip)
            tags = {row.tags for row in self._table.under(vip) if row.host == host}
            return [Peer(client._replace(tags=each)) for each in tags] or [Peer(client, doubt)]
        return [
            Peer(
                Party(claim.name or "", vip, (), claim.uid, self._access.user_name(host, claim.uid), host, False, old),
                doubt,
            )
            for claim in self._table.claims(vip)
            if claim.host == host
        ] or [Peer(Party(address=_certain(vip), host=host), doubt)]

    def _load_programs(self, hosts: Iterable[str]) -> None:
        new = [host for host in hosts if host not in self._programs]
        self._programs.update(dict.fromkeys(new))
        for host, rows in self._ask(new, ListPrograms()).items():
            self._programs[host] = {
                row["id"]: party for row in rows for party in inventory.parties(self._access, host, [row])
            }

    def _ask(self, hosts: list[str], request: ListPrograms) -> dict[str, list[Any]]:
        requests = {host: request.message() for host in hosts if host != _THIS_HOST}
        answers = other_hosts.ask(self._view.run_dir, os.geteuid(), requests)["answers"]
        return {host: rows for host, rows in answers.items() if isinstance(rows, list)}


def _packed(address: str) -> bytes:
    return pack(address.partition("%")[0])


def _certain(vip: bytes) -> bytes | None:
    """A link-local address may stand for any virtual IP of IPv6."""
    return None if is_link_local(vip) else vip
