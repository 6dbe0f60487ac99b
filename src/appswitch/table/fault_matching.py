"""Finds the injected faults that apply to a client's destination, by gathering every name that leads there."""

from collections.abc import Iterator
from contextlib import suppress

from appswitch.model import faults
from appswitch.model.address import is_loopback
from appswitch.model.apps import app_tags
from appswitch.model.containers.container import grantee
from appswitch.model.containers.engine_dns import hosts_names
from appswitch.model.faults import Dialed, InjectedFault
from appswitch.model.routing.resolve import vip_and_destination
from appswitch.model.routing.route import Caller
from appswitch.model.service import TCP
from appswitch.table import instances, redirects
from appswitch.table.outside.outside_names import OutsideNames
from appswitch.table.store import Table

#: How many endpoints of a Kubernetes Service lend it their names. Replicas have the same ones.
_MAX_ENDPOINTS = 16


class FaultMatcher:
    def __init__(self, table: Table, outside_names: OutsideNames) -> None:
        self._table = table
        self._outside_names = outside_names

    def matching(self, client: Caller, address: bytes, port: int, protocol: int) -> list[InjectedFault]:
        """Return the active faults that apply to a new connection or conversation, oldest first."""
        if not (candidates := self._candidates(client, port, protocol)):
            return []
        vip, visible = vip_and_destination(client.identity, address)
        rows, _ = self._table.lookup(vip, port, protocol, client.identity)
        if faults.is_wrong_family(visible, lambda each: any(row.accepts(each) for row in rows)):
            return []
        to = self.dialed(client, address, port, protocol)
        return [fault for fault in candidates if fault.to.matches(to)]

    def may_match(self, client: Caller, address: bytes, port: int) -> bool:
        """Return whether a TCP connect matches a fault, or could without a change of the table."""
        if not (candidates := self._candidates(client, port, TCP)):
            return False
        to = self.dialed(client, address, port, TCP)
        return any(fault.to.may_match(to) for fault in candidates)

    def may_match_outside(self, client: Caller) -> bool:
        """Return whether a fault may apply to a TCP connect to some address that is not a program's."""
        active = self._table.faults.active_for(client.program, client.identity, faults.TCP_EFFECTS)
        return any(not (fault.to.is_local or self._is_program_name(fault.to.host)) for fault in active)

    def _is_program_name(self, host: str) -> bool:
        return self._table.vip_of(app_tags.split(host)[0]) is not None

    def _candidates(self, client: Caller, port: int, protocol: int) -> list[InjectedFault]:
        effects = faults.TCP_EFFECTS if protocol == TCP else faults.UDP_EFFECTS
        active = self._table.faults.active_for(client.program, client.identity, effects)
        return [fault for fault in active if fault.to.has_port(port)]

    def dialed(self, client: Caller, address: bytes, port: int, protocol: int) -> Dialed:
        """Describe a destination with its names: those of its programs, its DNS names, and the client's aliases."""
        table = self._table
        vip, visible = vip_and_destination(client.identity, address)
        is_program = (
            vip == client.identity.vip
            or table.is_claimed_for(vip, client.identity.uid)
            or bool(instances.at(table, vip))
        )
        names = set(self._program_names(client, visible, port, protocol))
        if not is_program:
            names.update(hosts_names(client.container, address))
            with suppress(OSError):  # the grants cannot be opened, so there are none
                names.update(self._outside_names.find(grantee(client.program, client.container), address).names)
            if (service := table.cluster_ips.get(address, port)) is not None:
                names.add(service.name)
                for endpoint in service.endpoints[:_MAX_ENDPOINTS]:
                    names.update(self._program_names(client, *endpoint, protocol))
        names.update([alias for alias, name in client.links.items() if name in names])
        return Dialed(visible, port, names, is_settled=is_program)

    def _program_names(self, client: Caller, address: bytes, port: int, protocol: int) -> Iterator[str]:
        """Yield the names of the programs at an address. On localhost, the client's own listeners have none."""
        table = self._table
        vip, _ = vip_and_destination(client.identity, address)
        if not is_loopback(address):
            yield from instances.names_at(table, vip)
            if redirect := redirects.find(table, client.identity, client.container, address, port, protocol):
                vip = redirect.vip
            elif table.names_of(vip) is None:
                namespaces = table.engine_namespaces
                if (target := namespaces.at(address, namespaces.of(client.container))) is not None:
                    vip = target.vip
            yield from table.names_of(vip) or ()
            for namespace in table.engine_namespaces.under(vip):
                yield from filter(None, namespace.party(table.policy.access()).names)
        for row in table.lookup(vip, port, protocol, client.identity)[0]:
            if row.remote or row.program != client.program or not is_loopback(address):
                yield from faults.names_of(row.name, row.tags)
