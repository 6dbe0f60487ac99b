"""Forwards a DNS query that may leave, and has its answer granted, recorded and stored on the way back."""

import resource
from dataclasses import dataclass
from functools import partial

from appswitch.dns import admission
from appswitch.dns import message as dns
from appswitch.dns.forward import OnAnswer, Stats, reject
from appswitch.linux.events.timers import Callback, Timers
from appswitch.model.containers.container import Container
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.grants import DnsGrants, is_trusted, needs_grant
from appswitch.relay.dns.query import ProgramQuery
from appswitch.relay.dns.recent_answers import CONTAINER_LIFETIME, FROM_SERVER, RecentAnswers, may_reuse, samples_needed
from appswitch.relay.dns.recording import DnsRecording
from appswitch.relay.dns.resolvers import Resolvers
from appswitch.relay.dns.stand_ins import StandIns
from appswitch.relay.program import RelayProgram
from appswitch.table.store import Table


@dataclass(eq=False)
class Forwarding:
    _timers: Timers
    _table: Table
    _resolvers: Resolvers
    _filter: DnsFilter
    _grants: DnsGrants
    _recording: DnsRecording
    _recent: RecentAnswers
    _stand_ins: StandIns
    _stats: Stats
    _on_long_queue: Callback

    def __post_init__(self) -> None:
        max_in_flight = min(admission.MAX_IN_FLIGHT, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // 4)
        self._admission = admission.FairQueue(self._timers, max_in_flight, admission.MAX_QUEUED, self._on_long_queue)

    def ask(self, query: ProgramQuery, deliver: OnAnswer) -> None:
        """Ask an upstream resolver, as soon as it is the query's turn.

        A query that waits or is rejected gets no stand-in address. A program can cause an overload itself, and must not
        escape the checks of a real address that way.
        """
        on_overload = partial(reject, self._stats, query.message, deliver)
        units = admission.units_of(query.message)
        if query.asker is not None and query.asker.by_gateway:
            units *= 2  # the surplus should wait here, because its timeout already runs while it waits at a gateway
        zones = admission.zones_of(query.message)
        self._admission.submit(query.program_id, partial(self._send, query, deliver), on_overload, units, zones)

    def forget(self, program_id: int) -> None:
        """Drop the queries of a program that has ended."""
        self._resolvers.forget(program_id)
        self._admission.forget(program_id)

    def _send(self, query: ProgramQuery, deliver: OnAnswer, on_done: Callback) -> None:
        """Send a query. A name that matters is resolved by a resolver whose answers grant addresses."""
        asker = query.asker
        name = query.name
        if asker is not None and asker.restriction is not None:
            deliver = partial(self._record_and_deliver, asker, name, deliver)
        grantee = query.program_id if asker is None else asker.grantee
        granting = partial(self._grants.grant_and_deliver, query.program_id, grantee, name, query.message, deliver)

        def on_answer(answer: bytes) -> None:
            on_done()
            receive(answer)

        if asker is None or is_trusted(self._table, asker, query.server, name):
            receive = self._stand_ins.fall_back(query, granting)
            self._resolvers.submit(query.message, query.program_id, asker, query.over_tcp, on_answer, query.server)
        elif needs_grant(self._table, asker, name):
            receive = granting
            self._resolvers.submit_to_host(query.message, asker, query.over_tcp, on_answer)
        else:
            receive = deliver
            self._resolvers.submit(query.message, query.program_id, asker, query.over_tcp, on_answer, query.server)

    def _record_and_deliver(self, asker: RelayProgram, name: str, deliver: OnAnswer, answer: bytes) -> None:
        if dns.rcode(answer) == dns.NXDOMAIN:  # an audit ignores it, because a list gives the same answer
            self._filter.on_missing(asker, name)
        elif not asker.enforces_allow_list:
            self._filter.audit(asker, name)
        deliver(answer)

    def delivery(self, query: ProgramQuery) -> OnAnswer:
        """Wrap the query's `deliver`, so that a server's answer is recorded, and stored for reuse if it qualifies."""
        asker = query.asker
        record = self._recording.watch(asker, query.message, query.deliver)
        if asker is None or query.over_tcp or not query.may_be_reused or asker.proxies.used is not None:
            return record
        # Each unlisted name is audited, and the server that may answer for a container's list is chosen each time.
        if asker.restriction is not None and (not asker.enforces_allow_list or asker.container is not None):
            return record
        store = self._recent.store
        asked_at = self._timers.now()

        def on_answer(answer: bytes) -> None:
            record(answer)
            if asker.enforces_allow_list and dns.rcode(answer) != dns.NOERROR:  # the filter must see each missing name
                return
            if dns.rcode(answer) == dns.SERVFAIL:  # it is not from the cache, whatever that holds
                return
            if asker.container is None:  # it gets exactly what the cache of its resolvers would give it
                until = self._resolvers.unchanged_until(query.message, asker, query.server, asked_at)
                needed = (samples_needed(answer) or 1) if until else 0  # that cache may rotate the addresses
            else:
                until = asked_at + CONTAINER_LIFETIME
                needed = self._samples_needed(asker.container, query.server, answer)
            if until and needed:
                store.put(asker.id, query.server, query.message, answer, (asked_at, until), FROM_SERVER, needed)

        return on_answer

    def _samples_needed(self, container: Container, server: bytes | None, answer: bytes) -> int:
        """Return `samples_needed` for a container's answer, or 0 if each of its queries must reach the server."""
        if not (needed := samples_needed(answer)):
            return 0
        engine_namespaces = self._table.engine_namespaces
        own = engine_namespaces.of(container)
        return (
            needed if may_reuse(container, own, server, lambda each: engine_namespaces.at(each, own) is not None) else 0
        )
