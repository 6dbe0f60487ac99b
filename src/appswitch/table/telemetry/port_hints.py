"""Adds a service's ports, or its address family, to the flow of a client that has tried another one."""

from functools import lru_cache

from appswitch.linux.sockets.sockopt import FIRST_EPHEMERAL_PORT
from appswitch.model.address import LOOPBACK6
from appswitch.model.identity import Identity, vip_behind
from appswitch.model.service import TCP
from appswitch.model.serving.awaited_service import listens_on
from appswitch.model.states import OPEN
from appswitch.model.telemetry.flow import NO_LISTENER, ONLY_IPV4, Flow
from appswitch.table.store import Table


def with_other_ports(table: Table, client: Identity, address: bytes, flow: Flow) -> Flow:
    """Return the flow with the ports that the client may reach at this address, if it has found no listener."""
    if flow.rule != NO_LISTENER:
        return flow
    vip = vip_behind(address)
    ports = _ports(table, client, vip, flow.protocol, table.generation(vip))
    if not ports or flow.port in ports:
        return flow
    return flow._replace(rule=f"{NO_LISTENER}; {listens_on(ports)}")


def with_other_family(table: Table, client: Identity, address: bytes, flow: Flow) -> Flow:
    """Return the flow with its own reason, if it has found no listener at ::1 and 127.0.0.1 has one."""
    if flow.rule != NO_LISTENER or address != LOOPBACK6 or flow.protocol != TCP:
        return flow
    rows, _ = table.lookup(client.vip, flow.port, TCP, client)
    is_served = any(row.state in OPEN and row.accepts_family(v4=True) for row in rows)
    return flow._replace(rule=ONLY_IPV4) if is_served else flow


@lru_cache(maxsize=256)
def _ports(table: Table, client: Identity, vip: bytes, protocol: int, generation: int) -> list[int]:
    """Return the ports in order, without those of UDP clients. `generation` only makes the cached result expire."""
    access = table.policy.access()
    party = access.party(client)
    rows = (row for row in table.under(vip) if row.proto == protocol and not row.own_only)
    servers = (row for row in rows if protocol == TCP or row.port < FIRST_EPHEMERAL_PORT)
    return sorted({row.port for row in servers if access.verdict(party, access.party(row), row.port, protocol).allowed})
