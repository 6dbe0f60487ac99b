"""Applies a change of policy, or of a program's tags, to the UDP conversations (flows) that are already open.

A flow's `parties` are its client, server and port. They are None if only the server's host knows both sides.
"""

from contextlib import suppress

from appswitch.model.containers.engine_namespace import EngineNamespace
from appswitch.model.containers.engine_tags import isolation_reason
from appswitch.model.identity import Tags
from appswitch.model.policy.by_name import has_domains
from appswitch.model.policy.party import Party
from appswitch.model.policy.verdict import Access
from appswitch.model.service import UDP
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.packets.packets import Reason
from appswitch.relay.program import RelayProgram
from appswitch.relay.udp.conntrack import FlowTable, UdpFlow
from appswitch.table.outside.outside_names import OutsideNames
from appswitch.table.store import Table


def drop_forbidden(table: Table, flows: FlowTable, names: OutsideNames) -> None:
    """Drop the conversations that the current policy forbids, for `policy apply --cut`."""
    access = table.policy.access()
    for flow in flows.all():
        if not _may_stay(table, access, flow, names):
            flows.drop(flow)


def _may_stay(table: Table, access: Access, flow: UdpFlow, names: OutsideNames) -> bool:
    remote = flow.peer if isinstance(flow.peer, RemotePeer) else None
    # If the server is not in the service table, only its host knows its tags. If that host's copy of the client's tags
    # is outdated, neither can decide: the conversation is dropped, and its next datagram rechecked.
    other_host_decides = remote is None or not remote.retagged
    if flow.parties is None:
        return other_host_decides
    client, server, port = flow.parties
    if remote is not None and isinstance(server, Party) and not server.outside:
        # The server is a program on another host, and its tags may have changed.
        if not remote.row or (row := table.service(remote.row)) is None:
            return other_host_decides
        server = access.party(row)
    if isinstance(client, RelayProgram) and isinstance(server, Party) and server.outside and has_domains(access):
        with suppress(OSError):  # the grants cannot be opened, so there are none
            server = server._replace(domains=server.domains + names.find(client.grantee, server.address or b"").names)
    if isinstance(client, EngineNamespace):  # a container's networks may have changed too
        client = table.engine_namespaces.get(client.id, client.host) or client
    if isinstance(server, EngineNamespace):
        server = table.engine_namespaces.get(server.id, server.host) or server
    verdict = access.verdict(
        party_of(access, client), party_of(access, server), port, UDP, routed=flow.at_engine_address
    )
    return verdict.allowed


def drop_isolated(table: Table, flows: FlowTable, program: RelayProgram) -> None:
    """Drop a container's conversations to virtual IPs with which it no longer shares a network of its engine."""
    access = table.policy.access()
    for flow in flows.flows_of(program.id):
        if flow.at_engine_address:
            continue
        if flow.parties is None:  # the server's host will check the next datagram
            is_isolated = isinstance(flow.peer, RemotePeer) and bool(flow.peer.host)
        else:
            client, server = party_of(access, flow.parties.client), party_of(access, flow.parties.server)
            applies = not (client.outside or server.outside or client.address == server.address)
            is_isolated = applies and isolation_reason(client.tags, server.tags) is not None
        if is_isolated:
            flows.drop(flow)


def retag(flows: FlowTable, program: RelayProgram, tags: Tags) -> None:
    """Make the program's conversations send its new tags to other hosts, which apply policy by them.

    Its cached denials are dropped, because they were decided for the old tags.
    """
    for hop in list(flows.hops(program.id).values()):
        if hop.to is Reason.POLICY:
            flows.drop(hop.flow)
        elif isinstance(remote := hop.to, RemotePeer) and remote.party is not None:
            remote.tags, remote.party, remote.retagged = tags, remote.party._replace(tags=tags), True


def party_of(access: Access, side: RelayProgram | EngineNamespace | Party) -> Party:
    """Return one side of a conversation as policy sees it. A container has the tags of its engine's networks."""
    if isinstance(side, EngineNamespace):
        return side.party(access)
    if isinstance(side, Party):
        return side
    assert side.identity is not None
    return access.party(side.identity)
