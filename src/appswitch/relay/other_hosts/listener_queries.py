"""Asks other hosts whether they have a TCP listener that is not in this host's table yet, and answers such queries.

Workers, the processes that handle connect(), send the questions. A query's destination is a virtual IP. If the client
has that IP itself, the query's source is the address that it connects to, such as ::1. Otherwise the source is zero.

A *row query* asks the reverse: whether a host still lacks one of this host's listeners.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from appswitch.model.address import ANY, is_loopback
from appswitch.model.cluster.refusal_lease import ServicePort
from appswitch.model.cluster.relay_messages import RelayAnswer, WhoLacks, WhoListens
from appswitch.model.identity import vip_behind
from appswitch.model.service import TCP, Service
from appswitch.model.states import OPEN
from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram
from appswitch.relay.other_hosts.host_queries import QUERY_NUMBER, HostAnswer, RelayQueries, relays_for
from appswitch.relay.other_hosts.peer_relays import RemotePeer
from appswitch.relay.other_hosts.received_leases import ReceivedLeases
from appswitch.table import compiled
from appswitch.table.store import Table

#: A query about TCP has a protocol byte after its number.
TCP_QUERY_SIZE = QUERY_NUMBER.size + 1
#: A row query has these bytes after its number, and names the listener's instance.
_ROW_SUFFIX = bytes([TCP, 0])
ROW_QUERY_SIZE = QUERY_NUMBER.size + len(_ROW_SUFFIX)
#: The limit on unanswered queries. Beyond it, a call waits briefly, and the service table decides.
_MAX_PENDING = 4096
#: A name on more hosts than this is not waited for, because each listen() would ask them all several times.
MAX_ROW_QUERY_HOSTS = 64


@dataclass(eq=False)
class ListenerQueries:
    _hosts: RelayQueries
    _leases: ReceivedLeases
    _table: Table
    _pending: int = 0

    def ask(self, query: WhoListens | WhoLacks, answer: Callable[[RelayAnswer], None]) -> None:
        """Forward a worker's query. `answer` sends the result; it is not called if a host cannot be asked."""
        if isinstance(query, WhoLacks):
            self._ask_for_row(query, answer)
        else:
            self._ask_for_listener(query, answer)

    def _ask_for_row(self, query: WhoLacks, answer: Callable[[RelayAnswer], None]) -> None:
        def on_result(result: HostAnswer) -> None:
            self._pending -= 1
            answer(RelayAnswer(query.number, result.peer is not None))

        peers = [
            RemotePeer(*relay, datagram.ASK, query.instance, ANY, 0, query.vip, query.port, (), host=host)
            for host, relay in relays_for(self._table, query.vip)[0].items()
        ]
        if 0 < len(peers) <= MAX_ROW_QUERY_HOSTS and self._hosts.can_ask and self._pending < _MAX_PENDING:
            self._pending += 1
            self._hosts.ask(peers, on_result, _ROW_SUFFIX)
        else:
            answer(RelayAnswer(query.number, False))

    def _ask_for_listener(self, query: WhoListens, answer: Callable[[RelayAnswer], None]) -> None:
        vip = vip_behind(query.destination)
        address = query.destination if query.own_address == ANY else query.own_address
        relays, is_complete = relays_for(self._table, vip)
        relays = self._leases.to_ask(ServicePort(vip, query.port, TCP), address, relays)
        if not relays and is_complete:
            answer(RelayAnswer(query.number, False))
        elif relays and self._hosts.can_ask and self._pending < _MAX_PENDING:
            addresses = query.own_address, 0, query.destination, query.port
            peers = [RemotePeer(*relay, datagram.ASK, 0, *addresses, (), host=host) for host, relay in relays.items()]
            self._pending += 1
            self._hosts.ask(peers, partial(self._on_result, query, answer, is_complete), bytes([TCP]))

    def _on_result(
        self, query: WhoListens, answer: Callable[[RelayAnswer], None], is_complete: bool, result: HostAnswer
    ) -> None:
        self._pending -= 1
        if result.peer is not None:
            answer(RelayAnswer(query.number, self._is_worth_waiting(query, result.peer.host, result.instance)))
        elif is_complete:
            answer(RelayAnswer(query.number, False))

    def _is_worth_waiting(self, query: WhoListens, host: str, instance: int) -> bool:
        """Return False if the reported listener of the client's own virtual IP is in the table already.

        The worker reads the table again before it refuses, so it only has to wait for a new row.
        """
        if query.own_address == ANY:
            return True
        rows, _ = self._table.lookup(vip_behind(query.destination), query.port, TCP)
        return not any(row.host == host and row.instance == instance for row in rows)


def find_listener(table: Table, query: Datagram) -> Service | None:
    """Return the newest listener of this host that the client of another host's query could connect to."""
    vip = vip_behind(query.destination)
    rows = [row for row in table.lookup(vip, query.port, TCP)[0] if not row.remote]
    if query.source == ANY:
        rows = [row for row in rows if row.accepts(query.destination) and row.state in OPEN and not row.own_only]
    else:
        rows = [row for row in rows if row.accepts(query.source) and not row.alone]
    if is_loopback(query.source):
        private = [namespace for namespace in table.engine_namespaces.under(vip) if namespace.private]
        rows = [row for row in rows if not any(table.engine_namespaces.owns(namespace, row) for namespace in private)]
    return max(rows, key=lambda row: row.since, default=None)


def lacks_row(table: Table, query: Datagram) -> bool:
    """Return whether the listener of a row query is not yet in the table, or in the kernel generator's maps."""
    rows, _ = table.lookup(query.destination, query.port, TCP)
    if not any(row.remote and row.instance == query.instance for row in rows):
        return True
    return compiled.is_behind(table.directory, table.generation(query.destination))
