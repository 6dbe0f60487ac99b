"""Asks other hosts whether they run a program that a client may ping, and answers such queries.

A query is an ASK for port 0 of the virtual IP, with the client's identity. Its payload is `MARKER` and a number of 7
bytes. The answer is a TELL that appends the verdict: DATA, DENIED or `NOT_RUNNING`.

Unlike those of `host_queries.py`, a query is sent only once, and its loss does not mark the host as silent.
"""

import random
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count

from appswitch.linux.events.timers import Timers
from appswitch.model.policy.verdict import remote_client
from appswitch.model.routing.ping import SERVERS_POLICY, MayPing
from appswitch.model.routing.results import Deny, Refuse
from appswitch.model.service import instance_number, program_of
from appswitch.model.telemetry.flow import NO_OWNER
from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer
from appswitch.relay.ping.names import NameDecisions, PingedName
from appswitch.relay.ping.recording import PingRecorder
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table

#: Other queries begin with a number that is never this large, or with the byte 0xff.
MARKER = b"\xfe"
_NUMBER_SIZE = 7
_QUERY_SIZE = len(MARKER) + _NUMBER_SIZE
NOT_RUNNING = 0xFF
#: The seconds for which an answer is awaited.
TIMEOUT = 5.0
#: How many of a program's queries may await one host's answer. Further requests are dropped, so that a flood cannot
#: fill the socket at which that host receives the datagrams of all programs.
MAX_PENDING = 64
#: How many hosts of a name are asked for each request.
_MAX_HOSTS = 4
_NO_RELAY = Refuse("its host cannot be asked: run `appswitch doctor` on both hosts")

#: The permission that a host has confirmed, why none has, or None if one has not answered.
PingResult = MayPing | Deny | Refuse | None


@dataclass(slots=True)
class _Query:
    """A request in flight. `pending` has the hosts that have not answered, by their relay's epoch."""

    program: int
    pending: dict[bytes, MayPing]
    on_result: Callable[[PingResult], None]
    timer: int
    is_finished: bool = False
    denial: Deny | None = None


class PingQueries:
    def __init__(
        self, timers: Timers, relays: PeerRelays, table: Table, names: NameDecisions, recorder: PingRecorder
    ) -> None:
        self._timers = timers
        self._relays = relays
        self._table = table
        self._names = names
        self._recorder = recorder
        self._numbers = count(time.monotonic_ns() // 1000)  # above the previous process's, whose answers may arrive
        self._queries: dict[bytes, _Query] = {}  # by payload
        self._in_flight = Counter[tuple[int, bytes]]()  # by program and epoch

    def ask(
        self, program: RelayProgram, to: PingedName, hosts: Sequence[MayPing], on_result: Callable[[PingResult], None]
    ) -> bool:
        """Ask some of these hosts, and call `on_result` once. Return False instead if the request must be dropped."""
        peers = [(peer, each) for each in _choose(hosts) if (peer := self._peer(program, to, each.server.host))]
        if not peers or self._relays.endpoint is None:
            on_result(_NO_RELAY)
            return True
        peers = [(peer, each) for peer, each in peers if self._in_flight[program.id, peer.epoch] < MAX_PENDING]
        if not peers:
            return False
        payload = MARKER + next(self._numbers).to_bytes(_NUMBER_SIZE)
        timer = self._timers.call_later(TIMEOUT, partial(self._on_timeout, payload))
        self._queries[payload] = _Query(program.id, {peer.epoch: each for peer, each in peers}, on_result, timer)
        for peer, _ in peers:
            self._in_flight[program.id, peer.epoch] += 1
            self._relays.send(peer, payload)
        return True

    def _peer(self, program: RelayProgram, to: PingedName, host: str) -> RemotePeer | None:
        if (relay := self._table.relay(host)) is None:
            return None
        identity = program.caller.identity
        numbers = [number for each, number in to.programs if each == host]
        instance = instance_number(numbers[0]) if len(numbers) == 1 else 0
        party = self._table.policy.access().party(identity)
        endpoints = identity.source_for(to.vip), 0, to.vip, 0
        return RemotePeer(*relay, datagram.ASK, instance, *endpoints, identity.tags, host=host, party=party)

    def on_datagram(self, received: Datagram, address: tuple[str, int]) -> None:
        """Handle an ASK or a TELL whose payload begins with `MARKER`."""
        if received.kind == datagram.TELL:
            self._on_answer(received)
        elif len(received.payload) == _QUERY_SIZE:
            endpoints = received.destination, 0, received.source, 0
            asker = RemotePeer(address, received.sender, datagram.TELL, 0, *endpoints, ())
            self._relays.send(asker, received.payload + bytes([self._verdict(received)]))

    def _verdict(self, query: Datagram) -> int:
        if query.party is None:
            return datagram.DENIED
        vip = query.destination
        client = remote_client(query.party, query.source, vip)
        programs = frozenset([("", program_of(query.instance))] if query.instance else [])
        decision = self._names.for_other_host(client, PingedName(vip, programs))
        if isinstance(decision, Deny):
            self._recorder.denied_other_host(client, vip, decision)
            return datagram.DENIED
        return datagram.DATA if decision else NOT_RUNNING

    def _on_answer(self, answer: Datagram) -> None:
        payload = answer.payload[:-1]
        query = self._queries.get(payload)
        if query is None or (allowed := query.pending.pop(answer.sender, None)) is None:
            return
        self._release(query, answer.sender)
        result = _result(answer.payload[-1], allowed)
        if isinstance(result, Deny):
            query.denial = result
        if isinstance(result, MayPing):
            _finish(query, result)
        if not query.pending:
            self._timers.cancel(query.timer)
            del self._queries[payload]
            _finish(query, query.denial or result)

    def _on_timeout(self, payload: bytes) -> None:
        query = self._queries.pop(payload)
        for epoch in query.pending:
            self._release(query, epoch)
        _finish(query, query.denial)

    def _release(self, query: _Query, epoch: bytes) -> None:
        key = query.program, epoch
        self._in_flight[key] -= 1
        if self._in_flight[key] <= 0:
            del self._in_flight[key]


def _choose(hosts: Sequence[MayPing]) -> Sequence[MayPing]:
    """Return the hosts to ask: a random few, and first those at which the policy is known to allow the client."""
    if len(hosts) <= _MAX_HOSTS:
        return hosts
    checked = [each for each in hosts if each.server.has_tags] or hosts
    return random.sample(checked, min(len(checked), _MAX_HOSTS))


def _result(verdict: int, allowed: MayPing) -> MayPing | Deny | Refuse:
    if verdict == datagram.DATA:
        return allowed
    if verdict == datagram.DENIED:
        return Deny(SERVERS_POLICY, allowed.server.party.label)
    return Refuse(NO_OWNER)


def _finish(query: _Query, result: PingResult) -> None:
    if not query.is_finished:
        query.is_finished = True
        query.on_result(result)
