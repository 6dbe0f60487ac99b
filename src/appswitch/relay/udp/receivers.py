"""Finds the sockets that could receive a program's datagram, as the input for the routing decision.

Those of this host come from the kernel, and those of other hosts from the service table's rows. A *redirect* is an
address that stands for a part of a virtual IP: one instance, or one host (`model.routing.redirect`).
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.model.address import is_loopback, loopback_like
from appswitch.model.policy.party import Party
from appswitch.model.routing.redirect import Redirect, ToHost, ToInstance
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.service import UDP, Service, instance_number
from appswitch.relay.other_hosts.remote_conversations import MAX_CANDIDATES
from appswitch.relay.packets.packets import FourTuple, packed, table_form
from appswitch.relay.program import RelayProgram
from appswitch.table import redirects
from appswitch.table.containers import name_visibility
from appswitch.table.store import Table
from appswitch.util.limits.bounded_dict import BoundedDict

_MAX_DESTINATIONS = 1024


class Destination(NamedTuple):
    """Where a datagram is routed: to `address`, which may belong to `vip`. A server sees `source` and `visible`."""

    address: bytes
    vip: bytes
    source: bytes
    visible: bytes
    redirect: Redirect | None

    @classmethod
    def of(cls, program: RelayProgram, address: bytes, redirect: Redirect | None = None) -> Destination:
        identity = program.identity
        assert identity is not None
        if redirect is not None:
            address = redirect.destination
        vip, visible = vip_and_destination(identity, address)
        source = visible if vip == identity.vip else identity.source_for(visible)
        return cls(address, vip, loopback_like(source) if is_loopback(source) else source, visible, redirect)

    def names(self, host: str, program: int) -> bool:
        """Return whether the redirect stands for this program, and does not just fall back to it."""
        if isinstance(self.redirect, ToInstance):
            return (host, program) in self.redirect.programs
        return self.redirect is not None and self.redirect.host == host

    def names_any(self, rows: Sequence[Service]) -> bool:
        return any(self.names(row.host, row.program) for row in rows)

    def named_hosts(self) -> dict[str, int]:
        """Return the hosts that the redirect stands for, each with its only such instance, or else 0."""
        if isinstance(self.redirect, ToHost):
            return {self.redirect.host: 0}
        hosts: dict[str, int] = {}
        for host, program in self.redirect.programs if self.redirect else ():
            hosts[host] = 0 if host in hosts else instance_number(program)
        return hosts


class Receivers:
    """`by_vip` has this host's attached programs, and its owner keeps it up to date."""

    def __init__(self, table: Table, by_vip: Mapping[bytes, Sequence[RelayProgram]]) -> None:
        self._table = table
        self._by_vip = by_vip
        #: The results of `destination` at this version of the table, by program, packed address and port.
        self._destinations = BoundedDict[tuple[int, bytes, int], Destination](_MAX_DESTINATIONS, evict_all=True)
        self._version = -1

    def destination(self, program: RelayProgram, sent: FourTuple) -> Destination:
        version = self._table.version()
        if version != self._version:
            self._version = version
            self._destinations.clear()
        key = program.id, sent.destination, sent.port
        if key not in self._destinations:
            assert program.identity is not None
            address = table_form(sent.destination)
            redirect = redirects.find(self._table, program.identity, program.container, address, sent.port, UDP)
            self._destinations[key] = Destination.of(program, address, redirect)
        return self._destinations[key]

    def local(self, program: RelayProgram, sent: FourTuple, to: Destination) -> list[RelayProgram]:
        """Ask the kernel which programs of this host have a socket for the datagram."""
        assert program.identity is not None
        if not (candidates := self._by_vip.get(to.vip, ())[:MAX_CANDIDATES]):
            return []
        source = to.source
        if to.vip == program.identity.vip:
            source = program.visible_source(sent, source)
            is_named = to.redirect is not None
            candidates = [other for other in candidates if program.shares_address(other, to.visible, is_named=is_named)]
        return [
            other
            for other in candidates
            if other.has_socket_for(packed(source), sent.source_port, other.local_address(to.visible), sent.port)
        ]

    def instances(
        self, program: RelayProgram, port: int, to: Destination, local: list[RelayProgram], *, remote: bool = True
    ) -> tuple[list[Service], bool]:
        """Return the `local` receivers and, with `remote`, those of other hosts, and whether any program has the IP."""
        identity = program.identity
        assert identity is not None
        local_rows = [other.service_row(port, to.visible) for other in local]
        rows, known = self._table.lookup(to.vip, port, UDP, client=identity, more=local_rows)
        # A remote row is usable only if it has the epoch and the address (`real`) of its host's relay.
        remote_rows = [row for row in rows if remote and row.remote and row.epoch and row.real[0]]
        if remote_rows and to.vip == identity.vip:
            container = program.container
            if container is not None and to.redirect is not None:  # the address may name another replica
                container = container._replace(exclusive=False)
            remote_rows = self._table.engine_namespaces.visible(identity, container, remote_rows, to.visible)
        # The table's local rows, which have a socket `cookie`, may be outdated.
        rows = [row for row in rows if not row.remote and not row.cookie] + remote_rows
        if to.redirect is not None:
            rows = to.redirect.select(rows)
        own_rows = [row for row in rows if not row.remote and row.program == program.id]
        return own_rows or redirects.select_for_loopback(self._table, program.id, to.visible, rows), known

    def has_named_receiver(self, program: RelayProgram, sent: FourTuple) -> bool:
        """Return whether the destination is a redirect, and a program that it stands for has the port."""
        to = self.destination(program, sent)
        if to.redirect is None:
            return False
        rows, _ = self.instances(program, sent.port, to, self.local(program, sent, to))
        return to.names_any(rows)

    def is_open_to_list(self, program: RelayProgram, vip: bytes, port: int) -> bool:
        """Return whether a program may reach a port of a virtual IP, as far as its allow list decides."""
        if not program.is_sandboxed and program.restriction is None:
            return True
        if (sandbox := program.caller.limits_at(port)) is None or sandbox.is_audited:
            return True
        return any(sandbox.may_reach(Party(name, vip), port) for name in self._table.names_of(vip) or [""])

    def stays_on_host(self, program: RelayProgram, vip: bytes) -> bool:
        """Return whether the program is a container that reaches only this host's instances of the virtual IP."""
        assert program.identity is not None
        return name_visibility.stays_on_host(self._table, program.identity, program.container, vip)

    def may_ask(self, program: RelayProgram, to: Destination) -> bool:
        """Return whether the program may reach what other hosts have at this virtual IP or its loopback."""
        identity = program.identity
        assert identity is not None
        if to.vip != identity.vip:
            return True
        if program.keeps_private(to.visible) and (to.redirect is None or is_loopback(to.visible)):
            return False
        # If it has lost a conflict over its address, the other programs there are strangers.
        admitted = ((claim.name, claim.uid) for claim in self._table.claims(to.vip))
        return identity.named and (identity.name, identity.uid) in admitted
