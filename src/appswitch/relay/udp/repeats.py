"""Begins a UDP conversation that differs from an earlier one only in the client's port, without parsing or routing it.

This serves the commonest case: the server is the only program at its address, it runs on this host, and nothing must be
rewritten. Whatever may give one port another route is checked again, and then left to `first_datagrams.py`.
"""

from dataclasses import dataclass

from appswitch.dns.forward import Stats
from appswitch.linux.events import clock
from appswitch.relay.offload.offload import Offload
from appswitch.relay.other_hosts.receiver_queries import ReceiverQueries
from appswitch.relay.program import RelayProgram
from appswitch.relay.recovery.resumption import BY_PROGRAM, SavedFlows
from appswitch.relay.udp.affinity import Affinity
from appswitch.relay.udp.conntrack import FlowTable, Key
from appswitch.relay.udp.route_cache import Precedent, RouteCache
from appswitch.table.telemetry.outcomes import Outcomes


@dataclass(eq=False)
class Repeats:
    """Begins conversations after the precedents in `cache`, which last no longer than the routes that they took."""

    cache: RouteCache
    _flows: FlowTable
    _queries: ReceiverQueries
    _affinity: Affinity
    _saved: SavedFlows
    _offload: Offload
    _outcomes: Outcomes
    _stats: Stats

    def begin(self, precedent: Precedent, key: Key, now: float) -> bool:
        """Begin a conversation like `precedent`. Return False if it must be routed instead."""
        started_at, flows, affinity = clock.now(), self._flows, self._affinity
        parties, (source, _, destination, port), reach, at_engine_address = precedent
        client: RelayProgram = parties.client
        server: RelayProgram = parties.server
        reply_key = destination + source + key[-2:] + key[-4:-2]
        if (
            self.cache.refresh()
            or flows.previous_ports
            or reply_key in flows.hops(server.id)
            or flows.is_resting(server.id, reply_key, now, (client.id, key))
            or flows.is_resting(client.id, key, now)
            or flows.find_any_port(client.id, key)
            or self._queries.is_pending(client, key)
            or (affinity.has_idle_pins() and (affinity.pinned(client, key) or affinity.pinned(server, reply_key)))
            or not server.has_socket_for(source, key[-4] << 8 | key[-3], destination, port)
        ):
            return False
        flow, row = flows.create(client.id, now), reach.instances[0]
        flow.parties, flow.at_engine_address = parties, at_engine_address
        flows.add_hop(flow, client.id, key, server)
        flows.add_reply_hop(flow, server.id, reply_key, client, None, True)
        self._offload.consider(flow, client, server)
        self._stats.add("conversations")
        self._outcomes.reached(client.id, reach, row, "relay", started_at)
        if not at_engine_address:  # such an address has no other instances
            affinity.pin(flow, client, key, "", row.instance)
        self._saved.save(flow, BY_PROGRAM, client.id, key, 0, key)
        return True
