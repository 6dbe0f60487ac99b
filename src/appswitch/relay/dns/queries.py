"""Resolves a program's DNS query: from the service table as that program sees it, or by asking an upstream resolver."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from appswitch.dns import message as dns
from appswitch.dns.addresses import name_text
from appswitch.dns.answers import (
    Decision,
    Forward,
    Ignore,
    NameDirectory,
    Reply,
    WithAliases,
    WithExpectedNames,
    end_search,
)
from appswitch.dns.forward import OnAnswer, Stats
from appswitch.features.containers.relay import engine_first
from appswitch.limits.log_limiter import LogLimiter
from appswitch.linux.events.timers import Timers
from appswitch.model.address import ANY, pack, unpack
from appswitch.model.containers.container import Container
from appswitch.model.identity import Identity, vip_behind
from appswitch.model.instance_address import listed_name
from appswitch.relay.dns.filtering import DnsFilter
from appswitch.relay.dns.grants import DnsGrants, is_trusted, needs_grant
from appswitch.relay.dns.recent_answers import CONTAINER_LIFETIME, RecentAnswers, may_reuse, samples_needed
from appswitch.relay.dns.recording import DnsRecording
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.dns.resolvers import Resolvers
from appswitch.relay.program import RelayProgram
from appswitch.table import instances, names
from appswitch.table.store import Table

log = logging.getLogger("appswitch.relay")

#: A callback that receives the answer, or None if the query is dropped.
Deliver = Callable[[bytes | None], None]
_UNKNOWN_ASKER = Identity(None, ANY, (), 0, named=False)
#: The counters for a reused answer.
_FROM_TABLE, _FROM_SERVER = ("dns_answered", "dns_reused"), ("dns_cached",)


@dataclass(frozen=True, slots=True)
class _ScopedDirectory:
    """One program's view of the DNS directory: `find` resolves a name in that program's scope."""

    directory: NameDirectory
    table: Table
    find: Callable[[str], names.Match | None]

    def addresses(self, name: str) -> list[str] | None:
        match = self.find(name)
        return None if match is None else [unpack(instances.address_of(self.table, *match))]

    def names(self, address: str) -> list[str]:
        return self.directory.names(address)

    def serves(self, name: str, protocol: int, port: int) -> bool:
        match = self.find(name)
        return match is not None and self.directory.serves(match.name, protocol, port)

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        match = self.find(name)
        return {} if match is None else self.directory.instances(match.name, service)


@dataclass(frozen=True, slots=True)
class _WithReservedNames:
    """A directory in which the names that stay reserved for other hosts resolve too, so that no resolver looks outside.

    Connections to their addresses are refused.
    """

    known: NameDirectory
    table: Table
    asker: RelayProgram | None

    def addresses(self, name: str) -> list[str] | None:
        return self.known.addresses(name) or _reserved_addresses(self.table, self.asker, name)

    def names(self, address: str) -> list[str]:
        if known := self.known.names(address):
            return known
        reservation = self.table.reservations.at(vip_behind(pack(address)))
        return [reservation.name] if reservation is not None and reservation.name else []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        if self.known.serves(name, protocol, port):
            return True
        return _reserved_addresses(self.table, self.asker, name) is not None and self.known.addresses(name) is None

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        if listed := self.known.instances(name, service):
            return listed
        if service is not None and not self.serves(name, *service):
            return {}
        # After an empty answer, a resolver would go on to the host's search domains.
        reserved = _reserved_addresses(self.table, self.asker, name)
        return {name: reserved[0]} if reserved else {}


def _reserved_addresses(table: Table, asker: RelayProgram | None, name: str) -> list[str] | None:
    """Return the address of a name that another host of a secure cluster has, or had when it went away."""
    identity, container = (asker.identity, asker.container) if asker else (None, None)
    reservation = names.reserved(table, name, identity or _UNKNOWN_ASKER, container)
    return None if reservation is None else [unpack(reservation.address)]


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
    ) -> None:
        self._filter, self._grants, self._resolver_file = dns_filter, DnsGrants(table), resolver_file
        self._timers, self._directory, self._table = timers, directory, table
        self._resolvers, self._stats, self._decide = resolvers, stats, decide
        self._log_limiter = LogLimiter()
        self.recording = DnsRecording(timers, table)
        self.recent = RecentAnswers(lambda: (table.version(), resolver_file.refresh()))

    def reuse(self, query: bytes, asker: RelayProgram, server: bytes | None) -> bytes | None:
        """Return an earlier answer to a query over UDP, if one is still valid. Otherwise call `resolve` next."""
        if (found := self.recent.current().get(asker.id, server, query, self._timers.now())) is None:
            return None
        answer, counters = found
        for counter in counters:
            self._stats.add(counter)
        self.recording.record_table_answer(asker, query, answer)
        return answer

    def resolve(
        self,
        query: bytes,
        program_id: int,
        asker: RelayProgram | None,
        server: bytes | None,
        over_tcp: bool,
        deliver: Deliver,
    ) -> bytes | None:
        """Resolve a query and pass the answer to `deliver`, now or later.

        `program_id` identifies the asker even if it is not attached. `server` is the address that it queried, if known.
        Return the reply if it was delivered and can be cached, because it depends only on the asker and the table.
        """
        submit = partial(self._forward, program_id=program_id, asker=asker, over_tcp=over_tcp, server=server)
        try:
            decision = self._decide(query, self._view(asker, self._find, with_reserved=True), over_tcp=over_tcp)
            is_fallback = False  # whether the container engine's DNS is asked first, and the table only if that fails
            if isinstance(decision, Reply) and asker is not None and asker.has_engine_names:
                override = self._decide(query, self._view(asker, self._find_override), over_tcp=over_tcp)
                # The engine would pass a name that it does not know on to the outside.
                is_fallback = not isinstance(override, Reply) and self._denial(asker, query) is None
            denial = self._denial(asker, query) if asker is not None and isinstance(decision, Forward) else None
            empty_answer = self._end_search(query, asker, over_tcp) if isinstance(decision, Forward) else None
        except Exception as error:  # a fault in the table must not stop DNS for other programs
            self._stats.add("faults")
            if self._log_limiter.should_log(None, repr(error), time.monotonic()):
                log.error("a DNS query could not be answered from the table: %r", error)
            deliver(dns.error(query, dns.SERVFAIL))
            return None
        if isinstance(decision, Ignore):
            deliver(None)
        elif empty_answer is not None:
            self._stats.add("dns_answered")
            deliver(empty_answer)
        elif asker is not None and denial is not None:
            # After any other error, resolvers would try again, or stop before the next search domain.
            deliver(dns.error(query, dns.NXDOMAIN))
            self._filter.record_denial(asker, _name_of(query), denial)
        elif asker is None and isinstance(decision, Forward) and self._filter.applies_to(program_id):
            deliver(dns.error(query, dns.SERVFAIL))
        elif not isinstance(decision, Reply):
            submit(query, deliver=self._watch(query, asker, server, over_tcp, deliver))
        elif is_fallback:
            self._ask_engine_first(
                query, decision.message, submit, self._watch(query, asker, server, over_tcp, deliver)
            )
        else:
            self._stats.add("dns_answered")
            deliver(decision.message)
            self.recording.record_table_answer(asker, query, decision.message)
            if asker is not None and not over_tcp:
                self.recent.store.put(asker.id, server, query, decision.message, (0.0, math.inf), _FROM_TABLE)
            return decision.message
        return None

    def _watch(
        self, query: bytes, asker: RelayProgram | None, server: bytes | None, over_tcp: bool, deliver: Deliver
    ) -> OnAnswer:
        """Wrap `deliver`, so that a server's answer is recorded, and stored for `reuse` if it qualifies."""
        record = self.recording.watch(asker, query, deliver)
        # With an allow list, each answer renews the grants of its addresses, and each unlisted name is audited.
        if asker is None or over_tcp or asker.restriction is not None:
            return record
        store, asked_at = self.recent.store, self._timers.now()

        def on_answer(answer: bytes) -> None:
            record(answer)
            if asker.container is None:  # it gets exactly what the cache of the host's resolvers would give it
                until, needed = self._resolvers.unchanged_until(query, asker, asked_at), 1
            else:
                until, needed = asked_at + CONTAINER_LIFETIME, self._samples_needed(asker.container, server, answer)
            if until and needed:
                store.put(asker.id, server, query, answer, (asked_at, until), _FROM_SERVER, needed)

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

    def forget(self, program: RelayProgram, *, is_last: bool) -> None:
        """Drop the state of a program that has ended. The grants go with the last one of its network namespace."""
        self._filter.forget(program.id)
        if is_last:
            self._grants.forget(program.grantee)

    def _denial(self, asker: RelayProgram, query: bytes) -> str | None:
        return self._filter.denial(asker, _name_of(query))

    def _forward(
        self,
        query: bytes,
        deliver: OnAnswer,
        program_id: int,
        asker: RelayProgram | None,
        over_tcp: bool,
        server: bytes | None,
    ) -> None:
        """Ask an upstream resolver. A name that matters is resolved by one whose answers grant addresses."""
        name = _name_of(query)
        if asker is not None and asker.restriction is not None:
            deliver = partial(self._record_and_deliver, asker, name, deliver)
        grantee = program_id if asker is None else asker.grantee
        granting = partial(self._grants.grant_and_deliver, program_id, grantee, name, query, deliver)
        if asker is None or is_trusted(self._table, asker, server):
            self._resolvers.submit(query, program_id, asker, over_tcp, granting, server)
        elif needs_grant(self._table, asker, name):
            self._resolvers.submit_to_host(query, asker, over_tcp, granting)
        else:
            self._resolvers.submit(query, program_id, asker, over_tcp, deliver, server)

    def _record_and_deliver(self, asker: RelayProgram, name: str, deliver: OnAnswer, answer: bytes) -> None:
        if dns.rcode(answer) == dns.NXDOMAIN:  # an audit ignores it, because a list gives the same answer
            self._filter.on_missing(asker, name)
        elif not asker.is_confined:
            self._filter.audit(asker, name)
        deliver(answer)

    def _end_search(self, query: bytes, asker: RelayProgram | None, over_tcp: bool) -> bytes | None:
        """Return an empty answer if the query would lead from a reserved name to a search domain of the host."""

        def addresses(name: str) -> list[str] | None:
            name = listed_name(name) or name
            return _reserved_addresses(self._table, asker, asker.aliases.get(name, name) if asker else name)

        search = self._resolver_file.search
        return end_search(query, search, addresses, over_tcp=over_tcp) if search else None

    def _view(
        self,
        asker: RelayProgram | None,
        find: Callable[[RelayProgram, str], names.Match | None],
        *,
        with_reserved: bool = False,
    ) -> NameDirectory:
        """Return the directory as the asker sees it, with its scope, its `--wait-for` names and its aliases."""
        view = self._directory
        if asker is not None and asker.identity is not None:
            view = _ScopedDirectory(view, self._table, partial(find, asker))
        if asker is not None and asker.expected_names:
            view = WithExpectedNames(view, asker.expected_names)
        if with_reserved:
            view = _WithReservedNames(view, self._table, asker)
        return WithAliases(view, asker.aliases) if asker is not None and asker.aliases else view

    def _find(self, asker: RelayProgram, name: str) -> names.Match | None:
        """Return what the name means to the asker, or None if it is unknown or ambiguous."""
        assert asker.identity is not None
        matches = names.matches(self._table, name, asker.identity, asker.container)
        if len(matches) > 1 and self._log_limiter.should_log(0, name, time.monotonic()):
            choices = ", ".join(each.name for each in matches)
            log.warning("%s asked for the name %r, which is ambiguous: use one of %s", asker.name, name, choices)
        return matches[0] if len(matches) == 1 else None

    def _find_override(self, asker: RelayProgram, name: str) -> names.Match | None:
        """Like `_find`, but only for names that take precedence over the DNS of the asker's container engine."""
        assert asker.identity is not None
        assert asker.container is not None
        overrides = names.overrides_engine(self._table, name, asker.identity, asker.container)
        return self._find(asker, name) if overrides else None

    def _ask_engine_first(
        self, query: bytes, from_table: bytes, submit: Callable[..., None], deliver: OnAnswer
    ) -> None:
        """Ask the container engine's resolver, with `from_table` as the fallback answer (see `engine_first`)."""
        answers = engine_first.CandidateAnswers(from_table)
        done = False

        def on_result(field: str, value: bytes) -> None:
            """Set one field of `answers`, and deliver the answer as soon as it is decided."""
            nonlocal done
            setattr(answers, field, value)
            if not done and (answer := answers.choose()) is not None:
                done = True
                if answer is from_table:
                    self._stats.add("dns_answered")
                deliver(answer)

        submit(query, deliver=partial(on_result, "engine"))
        submit(engine_first.sibling(query), deliver=partial(on_result, "sibling"))


def _name_of(query: bytes) -> str:
    """Return the name in a well-formed query."""
    return name_text(dns.question(query).labels)
