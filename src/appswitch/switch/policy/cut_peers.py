"""Identifies the program at the other end of a connection, for `policy apply --cut`, which closes the denied ones.

A connection records only virtual IPs, and several programs on several hosts may share one. So the search narrows down
in steps: the hosts that may have the peer, their programs with that virtual IP, and the one that holds the opposite
side of the connection. Other hosts are asked over the network. If one does not reply, the service table is used, which
has its listeners and its *claims* (names and virtual IPs in use), but not the tags of its clients.

A socket's `local` and `peer` are (virtual IP, port). Its `kind` is REMOTE between hosts, and INGRESS or EGRESS from or
to the outside. `real_peer` is the (IP, port) that its socket is actually connected to, if known. A `Party` has the
attributes of a program that policy rules match.
"""

import os
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from appswitch.cluster import member_list
from appswitch.cluster.router import other_hosts
from appswitch.control.requests import ListPrograms
from appswitch.model.address import is_link_local, pack, show
from appswitch.model.containers.container import grantee
from appswitch.model.identity import link_local
from appswitch.model.policy import by_name
from appswitch.model.policy.party import Party, outsider
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.service import TCP, Service
from appswitch.switch.policy import inventory
from appswitch.switch.policy.cut_sockets import Address
from appswitch.switch.policy.cut_verdict import PeerCandidate
from appswitch.switch.queries.view import View
from appswitch.switch.registry import ProgramEntry
from appswitch.table import redirects
from appswitch.table.connections.ends import EGRESS, HOST_NETWORK_KINDS, INGRESS, REMOTE, SocketRecord
from appswitch.table.outside.outside_names import OutsideNames
from appswitch.table.store import Table

#: A value of `PeerCandidate.unknown_reason`.
EXITED = "the other program has exited"
_THIS_HOST = ""

ConnectionKey = tuple[bytes, Address, Address]
"""Identifies a connection from either end: the server's virtual IP, the client's address and the server's address."""


class PeerResolver:
    """Finds the possible peers of this host's ends.

    `entries` are this host's programs by number: call `refresh` after changing them. `open_sockets` maps the cookie
    (SO_COOKIE) of each open socket to its real peer.
    """

    def __init__(
        self, view: View, table: Table, entries: Mapping[int, ProgramEntry], open_sockets: Mapping[int, Address | None]
    ) -> None:
        self._view, self._table, self._entries, self._open_sockets = view, table, entries, open_sockets
        self._names = OutsideNames(table)
        self._access = table.policy.access()
        #: The names of the cluster's hosts by real IP address.
        self._hosts_at: dict[bytes, list[str]] = defaultdict(list)
        for name, member in table.members().items():
            # A host on standby has left the cluster because its switch is down, but still runs its programs.
            if member_list.is_switch(member) and (member["state"] != "left" or member.get("standby")):
                self._hosts_at[_pack_address(member["address"])].append(_THIS_HOST if member["own"] else name)
        #: Programs by host and number. The value is None for a host that has not replied.
        self._programs: dict[str, dict[int, Party] | None] = {}
        #: (connection, is the server's end) -> {socket cookie: program number}
        self._local_ends: dict[tuple[ConnectionKey, bool], dict[int, int]] = defaultdict(dict)
        #: host -> {(local address, peer address, is the server's end): program numbers}
        self._remote_ends: dict[str, dict[tuple[str, str, bool], set[int]]] = {}

    def refresh(self) -> None:
        """Drop the cached replies and reload the local programs. Hosts that did not reply are not asked again."""
        self._programs = {host: None for host, programs in self._programs.items() if programs is None}
        self._programs[_THIS_HOST] = {
            number: self._access.party(entry.identity) for number, entry in self._entries.items()
        }
        self._remote_ends.clear()

    def add(self, ends: Iterable[SocketRecord]) -> None:
        """Register ends on this host, so that each can be found from the opposite end."""
        for end in ends:
            self._local_ends[self.connection_key(end), end.server][end.cookie] = end.program

    def prefetch_programs(self, ends: Iterable[SocketRecord]) -> None:
        """Query the remote hosts of these ends in parallel, so that their timeouts do not add up."""
        real_peers = filter(None, (self._open_sockets.get(end.cookie) for end in ends if end.kind == REMOTE))
        self._load_programs({host for real_peer in real_peers for host in self._hosts_at.get(real_peer[0], ())})

    def connection_key(self, end: SocketRecord) -> ConnectionKey:
        client, server = (end.peer, end.local) if end.server else (end.local, self._peer_of(end))
        return self._vip_for(end, server[0]), client, server

    def _peer_of(self, end: SocketRecord) -> Address:
        """Return the peer's address as the peer itself sees it, which differs if the client was redirected."""
        if end.server or end.kind == EGRESS or self._leads_outside(end):
            return end.peer
        address, port = end.peer
        return redirects.server_address(self._table, self._entries[end.program].identity, address), port

    def _leads_outside(self, end: SocketRecord) -> bool:
        """Return whether a client reaches an outside address through a gateway, the gateway process or its VPN."""
        # An address of a container would be a detour to a virtual IP.
        return end.leads_outside and not self._table.engine_namespaces.under(end.peer[0])

    def _vip_for(self, end: SocketRecord, address: bytes) -> bytes:
        """Return the virtual IP that `address` means to the end's program. Loopback means its own."""
        vip, _ = vip_and_destination(self._entries[end.program].identity, address)
        return vip

    def candidates(self, end: SocketRecord, real_peer: Address | None, *, thorough: bool) -> list[PeerCandidate]:
        """Return every possible peer of `end`, at least one. With `thorough`, extra requests narrow the list down."""
        # A container's namespace (*engine namespace*) also has IPs from its engine. `routed` tells policy that one was
        # used.
        engine_namespaces, peer_ip = self._table.engine_namespaces, end.peer[0]
        own_namespace = engine_namespaces.get((self._table.program(end.program) or {}).get("sandbox", 0))
        is_virtual = self._table.names_of(peer_ip) is not None
        is_external = own_namespace is None and end.kind in (INGRESS, EGRESS)
        if (
            not (is_virtual or is_external)
            and (peer_namespace := engine_namespaces.at(peer_ip, own_namespace)) is not None
        ):
            owners = () if end.kind in HOST_NETWORK_KINDS else self._local_peers(end, peer_namespace.vip)
            parties = [self._access.party(self._entries[number].identity) for number in owners]
            return [PeerCandidate(party, routed=True) for party in parties or [peer_namespace.party(self._access)]]
        routed = own_namespace is not None and end.server and own_namespace.attachment(end.local[0]) is not None
        return [peer._replace(routed=routed) for peer in self._by_virtual_ip(end, real_peer, thorough)]

    def _by_virtual_ip(self, end: SocketRecord, real_peer: Address | None, thorough: bool) -> list[PeerCandidate]:
        """Return the possible peers of a connection that does not use a container engine's address."""
        vip = self._vip_for(end, self._peer_of(end)[0])
        if end.kind in (INGRESS, EGRESS) or (not end.server and self._leads_outside(end)):
            return self._outside(end)
        hosts = self._possible_hosts(vip, real_peer) if end.kind == REMOTE else [_THIS_HOST]
        if end.kind == REMOTE and not (real_peer and real_peer[0] in self._hosts_at):
            hosts = self._search_hosts(hosts, end, vip)
        elif thorough and len(hosts) > 1:
            hosts = self._holders(hosts, end, vip) or hosts
        peers = [peer for host in hosts for peer in self._on_host(host, end, vip, real_peer, thorough)]
        return peers or [PeerCandidate(Party(address=_unambiguous(vip)), EXITED)]

    def _outside(self, end: SocketRecord) -> list[PeerCandidate]:
        """Return an outside peer with the names that the program has for it, and with one that it may have had."""
        address, port = end.peer
        if end.server or not by_name.has_domains(self._access):
            return [PeerCandidate(outsider(address))]
        program = grantee(end.program, self._entries[end.program].container)
        peers = [PeerCandidate(outsider(address, self._names.find(program, address).names))]
        if self._table.grants.has_evicted(program):
            client = self._access.party(self._entries[end.program].identity)
            if server := by_name.allowed_by_name(self._access, client, address, port, TCP):
                peers.append(PeerCandidate(server, "the name of the other address may have been forgotten"))
        return peers

    def _possible_hosts(self, vip: bytes, real_peer: Address | None) -> list[str]:
        """Return the hosts that may have the peer of a REMOTE end, and load their programs."""
        # The real peer is unknown with `--generator kernel`, and a host with several addresses may connect from any.
        hosts = (
            self._hosts_at.get(real_peer[0] if real_peer else b"")
            or sorted({claim.host for claim in self._table.claims(vip)})
            or [_THIS_HOST, *other_hosts.names(self._table)]
        )
        self._load_programs(hosts)
        return hosts

    def _search_hosts(self, claiming: list[str], end: SocketRecord, vip: bytes) -> list[str]:
        """Return the hosts that have the opposite end, or else those that may have it.

        The claims are only a hint. They lack the programs of absent hosts, and those that a policy's owners cut off.
        """
        members = [host for hosts in self._hosts_at.values() for host in hosts]
        if holders := self._holders(claiming, end, vip) or self._holders(members, end, vip):
            return holders
        return claiming + [host for host in members if self._programs[host] is None and host not in claiming]

    def _holders(self, hosts: list[str], end: SocketRecord, vip: bytes) -> list[str]:
        """Return those of the hosts that have the opposite end."""
        self._load_programs(hosts)
        self._load_ends([host for host in hosts if self._programs[host] is not None])
        return [host for host in hosts if self._has_other_end(host, end, vip)]

    def _has_other_end(self, host: str, end: SocketRecord, vip: bytes) -> bool:
        if host == _THIS_HOST:
            return bool(self._local_peers(end, vip))
        return self._programs[host] is not None and bool(self._remote_peers(host, end))

    def _on_host(
        self, host: str, end: SocketRecord, vip: bytes, real_peer: Address | None, thorough: bool
    ) -> list[PeerCandidate]:
        """Return the programs on `host` that may be the peer at the virtual IP `vip`."""
        if (programs := self._programs[host]) is None:
            return self._from_table(host, end, vip, real_peer)
        if host == _THIS_HOST and (owners := self._local_peers(end, vip)):
            return [PeerCandidate(programs[number]) for number in owners]
        # To an IPv4 peer, a program with an IPv6 virtual IP appears under a link-local address.
        numbers = {
            number
            for number, party in programs.items()
            if party.address == vip or (party.address and is_link_local(vip) and link_local(party.address) == vip)
        }
        if thorough and len(numbers) > 1:
            listening = {row.program for row in self._listeners(host, end, vip, real_peer)}
            numbers = (numbers & self._remote_peers(host, end)) or (numbers & listening) or numbers
        return [PeerCandidate(programs[number]) for number in numbers]

    def _local_peers(self, end: SocketRecord, vip: bytes) -> set[int]:
        """Return the numbers of the local programs that hold the opposite end."""
        if by_cookie := self._local_ends.get((self.connection_key(end), not end.server)):
            # Ports are reused: a closed socket counts only if there is no open one, and then the newest.
            still_open = {number for cookie, number in by_cookie.items() if cookie in self._open_sockets}
            return still_open or {by_cookie[max(by_cookie)]}
        is_health_check = end.server and end.kind != REMOTE and vip == self._entries[end.program].identity.vip
        return {end.program} if is_health_check else set()

    def _remote_peers(self, host: str, end: SocketRecord) -> set[int]:
        """Return the numbers of the programs on `host` that hold the opposite end. The host is asked only once."""
        self._load_ends([host])
        return self._remote_ends[host][show(*self._peer_of(end)), show(*end.local), not end.server]

    def _load_ends(self, hosts: list[str]) -> None:
        unasked = [host for host in hosts if host not in self._remote_ends]
        self._remote_ends.update({host: defaultdict(set) for host in unasked})
        for host, rows in self._ask(unasked, ListPrograms(connections=True)).items():
            for row in rows:
                match row:
                    case {"program": int(number), "local": str(local), "peer": str(peer), "side": side}:
                        self._remote_ends[host][local, self._without_instance(peer), side == "server"].add(number)

    def _without_instance(self, endpoint: str) -> str:
        """Return another host's ADDRESS:PORT with the virtual IP in place of an instance address."""
        address, _, port = endpoint.rpartition(":")
        with suppress(ValueError):
            if (instance := redirects.to_instance(self._table, pack(address.strip("[]")))) is not None:
                return show(instance.destination, int(port))
        return endpoint

    def _listeners(self, host: str, end: SocketRecord, vip: bytes, real_peer: Address | None) -> list[Service]:
        """Return the services on `host` that a client's end may have connected to."""
        return [
            row
            for row in ([] if end.server else self._table.under(vip))
            if (row.host, row.port, row.proto) == (host, end.peer[1], TCP)
            and (end.kind != REMOTE or real_peer is None or row.real[1] == real_peer[1])
        ]

    def _from_table(self, host: str, end: SocketRecord, vip: bytes, real_peer: Address | None) -> list[PeerCandidate]:
        """Infer the peers from the service table, for a host that does not reply."""
        if rows := self._listeners(host, end, vip, real_peer):
            return [PeerCandidate(self._access.party(row)) for row in rows]
        reason = f"host {host} does not tell the other program's tags"
        parties = []
        for claim in self._table.claims(vip):
            if claim.host == host:
                user = self._access.user_name(host, claim.uid)
                parties.append(Party(claim.name or "", vip, uid=claim.uid, user=user, host=host))
        return [PeerCandidate(party, reason) for party in parties or [Party(address=_unambiguous(vip), host=host)]]

    def _load_programs(self, hosts: Iterable[str]) -> None:
        unasked = [host for host in hosts if host not in self._programs]
        self._programs.update(dict.fromkeys(unasked))
        for host, rows in self._ask(unasked, ListPrograms()).items():
            self._programs[host] = {
                row["id"]: party for row in rows for party in inventory.parties(self._access, host, [row])
            }

    def _ask(self, hosts: list[str], request: ListPrograms) -> dict[str, list[Any]]:
        """Send `request` to these hosts, and return the rows of those that reply."""
        requests = {host: request.message() for host in hosts if host != _THIS_HOST}
        answers = other_hosts.ask(self._view.run_dir, os.geteuid(), requests)["answers"]
        return {host: rows for host, rows in answers.items() if isinstance(rows, list)}


def _pack_address(address: str) -> bytes:
    return pack(address.partition("%")[0])  # without an IPv6 zone


def _unambiguous(vip: bytes) -> bytes | None:
    """Return `vip`, or None if it is link-local, because such an address may stand for any IPv6 virtual IP."""
    return None if is_link_local(vip) else vip
