"""Applies a change of a program's allow list to the UDP conversations (flows) in which it is the client.

A dropped conversation is routed again at its next datagram. Those that the list still allows keep their ports.
"""

from contextlib import suppress
from dataclasses import dataclass

from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.identity import vip_behind
from appswitch.model.policy.party import Party
from appswitch.model.routing import granting
from appswitch.model.routing.results import Deny
from appswitch.peer.header.datagram import DATA
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowTable, UdpFlow
from appswitch.relay.udp.policy_changes import party_of
from appswitch.relay.udp.receivers import Receivers
from appswitch.table.outside.outside_names import OutsideNames
from appswitch.table.store import Table


@dataclass(eq=False)
class ListChanges:
    _table: Table
    _flows: FlowTable
    _names: OutsideNames
    _receivers: Receivers

    def apply(self, program: RelayProgram) -> None:
        """Drop the program's cached denials, and the conversations that its current list does not allow."""
        for flow in self._flows.flows_of(program.id):
            if not self._may_stay(program, flow):
                self._flows.drop(flow)

    def _may_stay(self, program: RelayProgram, flow: UdpFlow) -> bool:
        """Judge by who the client is, and not the flow's owner: a server that replies from a new port begins a flow."""
        if flow.within_vip:
            return True
        if (parties := flow.parties) is not None:
            is_restricted = program.enforces_allow_list and parties.client is program
            return not is_restricted or self._allows(program, parties.server, parties.port)
        if isinstance(peer := flow.peer, RemotePeer):  # a receiver of another host that the table lacks
            is_client = peer.kind == DATA
            return not is_client or self._receivers.is_open_to_list(program, vip_behind(peer.destination), peer.port)
        return flow.owner != program.id  # it is a cached denial

    def _allows(self, program: RelayProgram, server: RelayProgram | EngineNamespace | Party, port: int) -> bool:
        if isinstance(server, Party) and server.outside:
            return self._is_listed(program, server, port)
        if (sandbox := program.caller.limits_at(port)) is not None:
            return sandbox.may_reach(party_of(self._table.policy.access(), server), port)
        # A container's engine address may count as outside, so such a conversation is routed again.
        return not isinstance(server, EngineNamespace)

    def _is_listed(self, program: RelayProgram, server: Party, port: int) -> bool:
        assert program.restriction is not None
        address = server.address or b""
        names = server.domains
        with suppress(OSError):  # the grants cannot be opened, so there are none
            names += self._names.find(program.grantee, address).names
        listed = granting.check(program.restriction.allowed, address, port, names, program.container)
        return not isinstance(listed, Deny)
