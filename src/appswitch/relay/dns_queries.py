"""Resolves a program's DNS query: from the service table as that program sees it, or by asking an upstream resolver."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from appswitch.dns import engine_first
from appswitch.dns import message as dns
from appswitch.dns.answers import Decision, Ignore, NameDirectory, Reply, WithAliases, WithExpectedNames
from appswitch.dns.forward import OnAnswer, Stats
from appswitch.linux.timers import Timers
from appswitch.model.address import ANY, pack, unpack
from appswitch.model.identity import Identity, vip_behind
from appswitch.relay.dns_recording import DnsRecording
from appswitch.relay.log_limiter import LogLimiter
from appswitch.relay.program import RelayProgram
from appswitch.relay.resolvers import Resolvers
from appswitch.table import names
from appswitch.table.store import Table

log = logging.getLogger("appswitch.relay")

#: A callback that receives the answer, or None if the query is dropped.
Deliver = Callable[[bytes | None], None]
_UNKNOWN_ASKER = Identity(None, ANY, (), 0, named=False)


@dataclass(frozen=True, slots=True)
class _ScopedDirectory:
    """One program's view of the DNS directory: `find` resolves a name in that program's scope."""

    directory: NameDirectory
    find: Callable[[str], names.Match | None]

    def addresses(self, name: str) -> list[str] | None:
        match = self.find(name)
        return None if match is None else [unpack(match.vip)]

    def names(self, address: str) -> list[str]:
        return self.directory.names(address)

    def serves(self, name: str, protocol: int, port: int) -> bool:
        match = self.find(name)
        return match is not None and self.directory.serves(match.name, protocol, port)


@dataclass(frozen=True, slots=True)
class _WithReservedNames:
    """A directory in which the names that stay reserved for other hosts resolve too, so that no resolver looks outside.

    Connections to their addresses are refused.
    """

    known: NameDirectory
    table: Table
    asker: RelayProgram | None

    def addresses(self, name: str) -> list[str] | None:
        return self.known.addresses(name) or self._reserved_addresses(name)

    def names(self, address: str) -> list[str]:
        if known := self.known.names(address):
            return known
        reservation = self.table.reservations.at(vip_behind(pack(address)))
        return [reservation.name] if reservation is not None and reservation.name else []

    def serves(self, name: str, protocol: int, port: int) -> bool:
        if self.known.serves(name, protocol, port):
            return True
        return self._reserved_addresses(name) is not None and self.known.addresses(name) is None

    def _reserved_addresses(self, name: str) -> list[str] | None:
        identity, container = (self.asker.identity, self.asker.container) if self.asker else (None, None)
        reservation = names.reserved(self.table, name, identity or _UNKNOWN_ASKER, container)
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
    ) -> None:
        self._timers, self._directory, self._table = timers, directory, table
        self._resolvers, self._stats, self._decide = resolvers, stats, decide
        self._log_limiter = LogLimiter()
        self.recording = DnsRecording(timers, table)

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
        submit = partial(self._resolvers.submit, program_id=program_id, program=asker, over_tcp=over_tcp, server=server)
        try:
            decision = self._decide(query, self._view(asker, self._find, with_reserved=True), over_tcp=over_tcp)
            is_fallback = False  # whether the container engine's DNS is asked first, and the table only if that fails
            if isinstance(decision, Reply) and asker is not None and asker.has_engine_names:
                override = self._decide(query, self._view(asker, self._find_override), over_tcp=over_tcp)
                is_fallback = not isinstance(override, Reply)
        except Exception as error:  # a fault in the table must not stop DNS for other programs
            self._stats.add("faults")
            if self._log_limiter.should_log(None, repr(error), time.monotonic()):
                log.error("a DNS query could not be answered from the table: %r", error)
            deliver(dns.error(query, dns.SERVFAIL))
            return None
        if isinstance(decision, Ignore):
            deliver(None)
        elif not isinstance(decision, Reply):
            submit(query, deliver=self.recording.watch(asker, query, deliver))
        elif is_fallback:
            self._ask_engine_first(query, decision.message, submit, self.recording.watch(asker, query, deliver))
        else:
            self._stats.add("dns_answered")
            deliver(decision.message)
            self.recording.record_table_answer(asker, query, decision.message)
            return decision.message
        return None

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
            view = _ScopedDirectory(view, partial(find, asker))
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
        """Ask the container engine's resolver, with `from_table` as the fallback answer (see `dns.engine_first`)."""
        answers = engine_first.CandidateAnswers(from_table)
        done = False

        def on_result(field: str, value: bytes | bool) -> None:
            """Set one field of `answers`, and deliver the answer as soon as it is decided."""
            nonlocal done
            setattr(answers, field, value)
            if not done and (answer := answers.choose()) is not None:
                done = True
                self._timers.cancel(timer)
                if answer is from_table:
                    self._stats.add("dns_answered")
                deliver(answer)

        timer = self._timers.call_later(engine_first.TIMEOUT, partial(on_result, "timed_out", True))
        submit(query, deliver=partial(on_result, "engine"))
        submit(engine_first.sibling(query), deliver=partial(on_result, "sibling"))
