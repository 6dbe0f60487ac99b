"""Resolves a program's DNS query by an ordered list of steps. The first step that takes the query answers it."""

import logging
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial

from appswitch.dns import aliases
from appswitch.dns import message as dns
from appswitch.dns.answers import Decision, Ignore, NameDirectory, Reply, with_addresses
from appswitch.dns.forward import Stats
from appswitch.linux.events.timers import Timers
from appswitch.model.address import unpack
from appswitch.model.apps import url_names
from appswitch.model.containers.container import Container
from appswitch.model.options import links
from appswitch.model.stand_ins import REVERSE_ZONE
from appswitch.model.virtual_ip import DEFAULT_RANGE
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.forwarding import Forwarding
from appswitch.relay.dns.grants import DnsGrants
from appswitch.relay.dns.interception import InterceptionHints
from appswitch.relay.dns.query import Action, Deliver, DnsParts, ProgramQuery, Step
from appswitch.relay.dns.recent_answers import FROM_TABLE, RecentAnswers
from appswitch.relay.dns.recording import DnsRecording
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.dns.resolvers import Resolvers
from appswitch.relay.dns.search_step import SearchEnd
from appswitch.relay.dns.stand_ins import StandIns
from appswitch.relay.dns.views import NameViews
from appswitch.relay.program import RelayProgram
from appswitch.table.outside.hosts_file import HostsFile
from appswitch.table.store import Table
from appswitch.table.telemetry.counters import INTERNAL_ERRORS
from appswitch.util.limits.log_limiter import LogLimiter
lazy from appswitch.relay.dns.faults import LookupFaults

log = logging.getLogger("appswitch.relay")


class DnsQueries:
    """`decide` is `dns.answers.decide`, bound to the switch's settings. The `asker` is the program that queries."""

    def __init__(
        self,
        timers: Timers,
        directory: NameDirectory,
        table: Table,
        resolvers: Resolvers,
        stats: Stats,
        decide: Callable[..., Decision],
        dns_filter: DnsFilter,
        resolver_file: ResolverFile,
        container_steps: Callable[[DnsParts], Sequence[Step]] = lambda _: (),
        virtual_range: str = DEFAULT_RANGE,
        is_stranger: Callable[[Container | None, bytes], bool] = lambda container, server: False,
    ) -> None:
        self._timers = timers
        self._table = table
        self._stats = stats
        self._filter = dns_filter
        self.resolver_file = resolver_file
        self.recent = RecentAnswers(lambda: (table.version(), resolver_file.refresh()))
        resolvers.watch_gateways(self.recent.clear)
        self._grants = DnsGrants(timers, table, virtual_range, stats, on_eviction=self.recent.clear)
        self._log_limiter = LogLimiter()
        self.views = NameViews(directory, table, decide)
        self.recording = DnsRecording(timers, table)
        self._hints = InterceptionHints(table, virtual_range, self.recording, is_stranger)
        self._hosts_file = HostsFile()
        stand_ins = StandIns(timers, table, resolver_file.search_domains)
        self._upstream = Forwarding(
            timers,
            table,
            resolvers,
            dns_filter,
            self._grants,
            self.recording,
            self.recent,
            stand_ins,
            stats,
            resolver_file.extend_timeout,
        )
        parts = DnsParts(table, stats, self.views, dns_filter, self._upstream)
        self._steps: list[Step] = [
            self._drop_non_queries,
            self._hints.note,  # it takes no query
            self._inject_fault,
            SearchEnd(timers.now, self.views, resolver_file, stats).step,
            self._follow_outside_link,
            *container_steps(parts),  # containers: the engine's DNS server may know a name of the table too
            self._answer_from_table,
            self._deny_reverse_of_stand_in,
            self._deny_filtered_name,
            self._hints.refuse_for_stranger,
            self._fail_until_attached,
            self._forward,
        ]

    def reuse(self, query: bytes, asker: RelayProgram, server: bytes | None, *, over_tcp: bool = False) -> bytes | None:
        """Return an earlier answer to a query, if one is still valid. Otherwise call `resolve` next."""
        self.recent.refresh()
        if (found := self.recent.store.get(asker.id, server, query, self._timers.now(), over_tcp=over_tcp)) is None:
            return None
        answer, counters = found
        if (
            asker.enforces_allow_list
            and counters != FROM_TABLE
            and not self._grants.renew(asker.grantee, query, answer)
        ):
            return None
        for counter in counters:
            self._stats.add(counter)
        if counters != FROM_TABLE:  # another name may have led to the same address in between
            self.recording.record_addresses(asker, query, answer)
        self.recording.record_table_answer(asker, query, answer)
        return answer

    def resolve(
        self,
        message: bytes,
        program_id: int,
        asker: RelayProgram | None,
        server: bytes | None,
        over_tcp: bool,
        deliver: Deliver,
    ) -> bytes | None:
        """Resolve a query and pass the answer to `deliver`, now or later. `ProgramQuery` describes the arguments.

        Return the reply if it was delivered and can be cached, because it depends only on the asker and the table.
        """
        try:
            from_table = self.views.decide(message, asker, over_tcp)
            action = self._choose_action(
                ProgramQuery(message, program_id, asker, server, over_tcp, deliver, from_table)
            )
        except Exception as error:  # a fault in the table must not stop DNS for other programs
            self._stats.add(INTERNAL_ERRORS)
            if self._log_limiter.should_log(None, repr(error), time.monotonic()):
                log.error("a DNS query could not be answered from the table: %r", error)
            deliver(dns.error(message, dns.SERVFAIL))
            return None
        return action()

    def _choose_action(self, query: ProgramQuery, after: Step | None = None) -> Action:
        for step in self._steps[self._steps.index(after) + 1 :] if after else self._steps:
            if (action := step(query)) is not None:
                return action
        raise AssertionError("the last step takes every query")

    def forget(self, program: RelayProgram, *, is_last: bool) -> None:
        """Drop the state of a program that has ended. The grants go with the last one of its network namespace."""
        self.views.forget()
        self._upstream.forget(program.id)
        self._filter.forget(program.id)
        self._hints.forget(program.id)
        if is_last:
            self._grants.forget(program.grantee)

    # ---- The steps, in their order ----

    def _drop_non_queries(self, query: ProgramQuery) -> Action | None:
        """Send nothing in reply to a message that is no query."""
        return partial(query.deliver, None) if isinstance(query.from_table, Ignore) else None

    def _inject_fault(self, query: ProgramQuery) -> Action | None:
        """Fail a lookup that an injected fault takes. If one has passed it over, answer it without caching that."""
        asker = query.asker
        if asker is None or not self._table.has_faults() or (lookup := self._faults.lookup_of(query, asker)) is None:
            return None
        if lookup.fault is not None:
            return partial(query.deliver, dns.error(query.message, dns.SERVFAIL))
        action = self._choose_action(query, after=self._inject_fault)

        def answer_once() -> None:
            action()
            self.recent.clear()

        return answer_once

    @cached_property
    def _faults(self) -> LookupFaults:

        return LookupFaults(self._table, self._stats, self._filter, self.recording, self.resolver_file)

    def _follow_outside_link(self, query: ProgramQuery) -> Action | None:
        """Resolve an alias whose name no program has. The remaining steps get a query for that name in its place."""
        asker = query.asker
        if asker is None or not asker.outside_aliases:
            return None
        if not isinstance(query.from_table, Reply) or dns.rcode(query.from_table.message) != dns.NXDOMAIN:
            return None
        if (name := links.outside_name(query.name, asker.outside_aliases)) is None:
            return None
        message = aliases.query_for(query.message, name)

        def deliver(answer: bytes | None) -> None:
            query.deliver(answer and aliases.answer_for(query.message, answer, over_tcp=query.over_tcp))

        if dns.question(message).qtype in (dns.A, dns.AAAA) and (listed := self._hosts_file.addresses_of(name)):
            return partial(deliver, with_addresses(message, list(map(unpack, listed)), over_tcp=query.over_tcp))
        from_table = self.views.decide(message, asker, query.over_tcp)
        for_name = replace(query, message=message, deliver=deliver, from_table=from_table)
        action = self._choose_action(for_name, after=self._follow_outside_link)

        def answer_without_caching() -> None:
            action()

        return answer_without_caching

    def _answer_from_table(self, query: ProgramQuery) -> Action | None:
        """Answer for the names and addresses of programs, and reject malformed queries."""
        if not isinstance(query.from_table, Reply):
            return None
        answer = query.from_table.message

        def reply() -> bytes | None:
            self._stats.add("dns_answered")
            if query.asker is not None and not dns.rcode(answer) and query.name.endswith(url_names.SUFFIX):
                self._grants.grant_url_host(query.asker.grantee, query.name)
            query.deliver(answer)
            self.recording.record_table_answer(query.asker, query.message, answer)
            if not query.may_be_reused:
                return None
            if query.asker is not None:
                key = query.asker.id, query.server, query.message
                self.recent.store.put(*key, answer, (0.0, math.inf), FROM_TABLE, over_tcp=query.over_tcp)
            return answer

        return reply

    def _deny_reverse_of_stand_in(self, query: ProgramQuery) -> Action | None:
        """Keep a stand-in address on this host, even as the question of a reverse lookup."""
        if query.asker is None or query.asker.proxies.used is None or not query.name.endswith(REVERSE_ZONE):
            return None
        return partial(query.deliver, dns.error(query.message, dns.NXDOMAIN))

    def _deny_filtered_name(self, query: ProgramQuery) -> Action | None:
        """Deny a name that an allow list, `--egress deny` or the policy does not let leave the host."""
        asker = query.asker
        if asker is None or (rule := self._filter.denial(asker, query.name)) is None:
            return None

        def deny() -> None:
            self._filter.record_denial(asker, query.name, rule)  # first, because the program may exit at the answer
            self.recording.note_denial(asker, query.name)
            # After any other error, resolvers would try again, or stop before the next search domain.
            query.deliver(dns.error(query.message, dns.NXDOMAIN))

        return deny

    def _fail_until_attached(self, query: ProgramQuery) -> Action | None:
        """Fail a query that may need filtering, while its program is not attached and the filter cannot be applied."""
        if query.asker is not None or not self._filter.applies_to(query.program_id):
            return None
        return partial(query.deliver, dns.error(query.message, dns.SERVFAIL))

    def _forward(self, query: ProgramQuery) -> Action:
        """Ask an upstream resolver."""
        return lambda: self._upstream.ask(query, self._upstream.delivery(query))
