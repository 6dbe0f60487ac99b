"""Sends a query to the relays of other hosts and collects their answers, without waiting long for a host that is down.

A query is repeated until each host has answered. A host that misses all attempts is *silent*: later queries still go to
it, but wait only briefly. It is probed until it answers again or leaves the table. If only the host can know the
answer, a query waits through the first seconds of its silence, because it may just be busy. A relay is known by its
epoch, the random id of its process. `receiver_queries.py` asks about UDP, and `listener_queries.py` about TCP.
"""

import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from appswitch.dns.forward import Stats
from appswitch.linux.events.timers import Timer, Timers
from appswitch.model.address import ANY
from appswitch.model.service import PeerEndpoint
from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.table.store import Table

#: The start of a query's payload. The answer repeats the payload and appends the verdict: DATA (yes), NOBODY or DENIED.
QUERY_NUMBER = struct.Struct("!Q")
#: How often a query is sent, and the seconds that each attempt waits. Attempts are counted rather than timed, so that
#: a pause of this process is not blamed on other hosts.
ATTEMPTS = 4
RETRY_INTERVAL = 0.125
#: Seconds for which a query waits for a silent host, which may just have returned.
SILENT_TIMEOUT = 0.02
PROBE_INTERVAL = 0.25
#: Until it has missed this many probes, a silent host may just be busy.
MAX_BUSY_PROBES = 20


class HostAnswer(NamedTuple):
    """The result of a query. If the verdict is DATA, `peer` is the host that said so, and `instance` is its server."""

    verdict: int
    peer: RemotePeer | None = None
    instance: int = 0


@dataclass(slots=True)
class _Query:
    """A query in flight. `pending` has the hosts that have not answered, by epoch."""

    payload: bytes
    pending: dict[bytes, RemotePeer]
    on_result: Callable[[HostAnswer], None]
    needs_answer: Callable[[], bool]
    refusal: int = datagram.NOBODY
    attempts: int = 0
    timer: int = 0


@dataclass(slots=True)
class _Silence:
    """A silent host's name, and the number of probes that it has missed."""

    host: str
    probes: int = 0


def relays_for(table: Table, vip: bytes) -> tuple[dict[str, PeerEndpoint], bool]:
    """Return the relays of the other hosts with this virtual IP, by host, and whether each of those hosts has one."""
    hosts = dict.fromkeys(claim.host for claim in table.claims(vip) if claim.host)
    relays = {host: endpoint for host in hosts if (endpoint := table.relay(host)) is not None}
    return relays, len(relays) == len(hosts)


class RelayQueries:
    """The queries in flight. Their numbers start above `last_number`."""

    def __init__(self, timers: Timers, relays: PeerRelays, table: Table, stats: Stats, last_number: int = 0) -> None:
        self._timers = timers
        self._relays = relays
        self._table = table
        self._stats = stats
        self._last_number = last_number
        self._queries: dict[bytes, _Query] = {}  # by payload
        self._silent: dict[bytes, _Silence] = {}  # by epoch
        self._probe_timer = Timer(timers, self._probe)

    @property
    def can_ask(self) -> bool:
        """Whether this host has an address at which answers can arrive."""
        return self._relays.endpoint is not None

    def ask(
        self,
        peers: Iterable[RemotePeer],
        on_result: Callable[[HostAnswer], None],
        suffix: bytes = b"",
        needs_answer: Callable[[], bool] = lambda: False,
    ) -> None:
        """Ask these hosts. `on_result` is called once, later: at the first yes, or when no more answers are awaited.

        `needs_answer` returns whether to wait for a silent host that may just be busy.
        """
        pending = {peer.epoch: peer for peer in peers}
        if not pending:
            self._timers.call_later(0, partial(on_result, HostAnswer(datagram.NOBODY)))
            return
        self._last_number += 1
        payload = QUERY_NUMBER.pack(self._last_number) + suffix
        query = _Query(payload, pending, on_result, needs_answer)
        self._queries[payload] = query
        self._stats.add("udp_asked", len(query.pending))
        self._send(query)

    def on_answer(self, reply: Datagram) -> None:
        self._silent.pop(reply.sender, None)
        query = self._queries.get(reply.payload[:-1])
        if query is None or (peer := query.pending.pop(reply.sender, None)) is None:
            return
        verdict = reply.payload[-1]
        if verdict == datagram.DATA:
            self._finish(query, HostAnswer(verdict, peer, reply.instance))
            return
        if verdict == datagram.DENIED:
            query.refusal = verdict
        if not query.pending:
            self._finish(query, HostAnswer(query.refusal))
        elif self._awaits_only_silent(query):
            self._wait(query, SILENT_TIMEOUT)

    def _send(self, query: _Query) -> None:
        query.attempts += 1
        for peer in query.pending.values():
            self._relays.send(peer, query.payload)
        self._wait(query, SILENT_TIMEOUT if self._awaits_only_silent(query) else RETRY_INTERVAL)

    def _awaits_only_silent(self, query: _Query) -> bool:
        return query.pending.keys() <= self._silent.keys()

    def _wait(self, query: _Query, seconds: float) -> None:
        self._timers.cancel(query.timer)
        query.timer = self._timers.call_later(seconds, partial(self._on_timeout, query))

    def _on_timeout(self, query: _Query) -> None:
        if query.attempts < ATTEMPTS and not self._awaits_only_silent(query):
            self._send(query)
            return
        for epoch, peer in query.pending.items():
            self._silent.setdefault(epoch, _Silence(peer.host))
        if not self._probe_timer.pending:
            self._probe_timer.start(PROBE_INTERVAL)
        if self._awaits_busy_host(query) and query.needs_answer():
            self._send(query)
            self._wait(query, PROBE_INTERVAL)
            return
        self._stats.add("udp_unanswered")
        self._finish(query, HostAnswer(query.refusal))

    def _awaits_busy_host(self, query: _Query) -> bool:
        """Return whether a silent host may still answer. The attempts limit the wait for one that answers others."""
        return query.attempts < ATTEMPTS + MAX_BUSY_PROBES and any(
            self._silent[epoch].probes < MAX_BUSY_PROBES and self._table.relay(peer.host) == (peer.address, epoch)
            for epoch, peer in query.pending.items()
        )

    def _finish(self, query: _Query, result: HostAnswer) -> None:
        self._timers.cancel(query.timer)
        del self._queries[query.payload]
        query.on_result(result)

    def _probe(self) -> None:
        """Ask each silent host about an address that nobody has. Any answer ends its silence."""
        for epoch, silence in list(self._silent.items()):
            silence.probes += 1
            endpoint = self._table.relay(silence.host)
            if endpoint is None or endpoint.incarnation != epoch:
                del self._silent[epoch]
            else:
                self._relays.send(RemotePeer(*endpoint, datagram.ASK, 0, ANY, 0, ANY, 0, ()), QUERY_NUMBER.pack(0))
        if self._silent:
            self._probe_timer.start(PROBE_INTERVAL)
