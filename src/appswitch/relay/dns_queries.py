"""A program's DNS query: answered from the service table as that program sees it, or passed on to a resolver."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from appswitch.dns import engine_first
from appswitch.dns import message as dns
from appswitch.dns.answers import Decision, Directory, Drop, Expecting, Linked, Reply
from appswitch.dns.forward import Answer, Stats
from appswitch.linux.timers import Timers
from appswitch.model.address import unpack
from appswitch.relay.dns_recording import DnsRecording
from appswitch.relay.program import Program
from appswitch.relay.refusals import Refusals
from appswitch.relay.resolvers import Resolvers
from appswitch.table import names
from appswitch.table.store import Table

log = logging.getLogger("appswitch.relay")

#: Takes the answer; None if there will be none.
Deliver = Callable[[bytes | None], None]


@dataclass(frozen=True, slots=True)
class _View:
    """A directory in which `find` says what a name means."""

    known: Directory
    find: Callable[[str], names.Match | None]

    def addresses(self, name: str) -> list[str] | None:
        found = self.find(name)
        return None if found is None else [unpack(found.vip)]

    def names(self, address: str) -> list[str]:
        return self.known.names(address)

    def serves(self, name: str, protocol: int, port: int) -> bool:
        found = self.find(name)
        return found is not None and self.known.serves(found.name, protocol, port)


class DnsQueries:
    """`decide` is `dns.answers.decide` with the switch's settings. Without a `table`, names have no scopes."""

    def __init__(
        self,
        timers: Timers,
        directory: Directory,
        table: Table | None,
        resolvers: Resolvers,
        stats: Stats,
        decide: Callable[..., Decision],
    ) -> None:
        self._timers, self._directory, self._table = timers, directory, table
        self._resolvers, self._stats, self._decide = resolvers, stats, decide
        self._logged = Refusals()
        self._recording = None if table is None else DnsRecording(timers, table)

    def resolve(
        self, query: bytes, number: int, asker: Program | None, server: bytes | None, over_tcp: bool, deliver: Deliver
    ) -> bytes | None:
        """`number`: the asker's, even if it is not attached. `server`: the address that it asked, if that is known.

        Returns the reply that it has delivered, if that depends only on the asker and the table.
        """
        submit = partial(self._resolvers.submit, number=number, program=asker, over_tcp=over_tcp, server=server)
        try:
            decision = self._decide(query, self._view(asker, self._find), over_tcp=over_tcp)
            is_fallback = (
                isinstance(decision, Reply)
                and asker is not None
                and asker.engine_first
                and not isinstance(self._decide(query, self._view(asker, self._override), over_tcp=over_tcp), Reply)
            )
        except Exception as problem:  # whatever is wrong with the table, the others' DNS goes on
            self._stats.add("faults")
            if self._logged.worth_a_line(None, repr(problem), time.monotonic()):
                log.error("a DNS query could not be answered from the table: %r", problem)
            deliver(dns.error(query, dns.SERVFAIL))
            return None
        if isinstance(decision, Drop):
            deliver(None)
        elif not isinstance(decision, Reply):
            submit(query, deliver=self._watched(asker, query, deliver))
        elif is_fallback:
            self._ask_engine_first(query, decision.message, submit, self._watched(asker, query, deliver))
        else:
            self._stats.add("dns_answered")
            deliver(decision.message)
            self.record(asker, query, decision.message)
            return decision.message
        return None

    def record(self, asker: Program | None, query: bytes, reply: bytes) -> None:
        """A reply from the table was delivered."""
        if self._recording is not None and asker is not None:
            self._recording.answered(asker, query, reply)

    def _watched(self, asker: Program | None, query: bytes, deliver: Answer) -> Answer:
        return deliver if self._recording is None or asker is None else self._recording.watch(asker, query, deliver)

    def _view(self, asker: Program | None, find: Callable[[Program, str], names.Match | None]) -> Directory:
        if asker is None:
            return self._directory
        view = self._directory
        if self._table is not None and asker.identity is not None:
            view = _View(view, partial(find, asker))
        if asker.expected:
            view = Expecting(view, asker.expected)
        return Linked(view, asker.links) if asker.links else view

    def _find(self, asker: Program, name: str) -> names.Match | None:
        assert self._table is not None
        assert asker.identity is not None
        found = names.matches(self._table, name, asker.identity, asker.container)
        if len(found) > 1 and self._logged.worth_a_line(0, name, time.monotonic()):
            choices = ", ".join(each.name for each in found)
            log.warning("%s asked for the name %r, which is ambiguous: use one of %s", asker.name, name, choices)
        return found[0] if len(found) == 1 else None

    def _override(self, asker: Program, name: str) -> names.Match | None:
        assert self._table is not None
        assert asker.identity is not None
        assert asker.container is not None
        overrides = names.overrides_engine(self._table, name, asker.identity, asker.container)
        return self._find(asker, name) if overrides else None

    def _ask_engine_first(self, query: bytes, from_table: bytes, submit: Callable[..., None], deliver: Answer) -> None:
        sibling = engine_first.sibling(query)
        answers = engine_first.Answers(from_table, sibling is not None)
        done = False

        def note(field: str, value: bytes | bool) -> None:
            nonlocal done
            setattr(answers, field, value)
            if not done and (answer := answers.choose()) is not None:
                done = True
                self._timers.cancel(timer)
                if answer is from_table:
                    self._stats.add("dns_answered")
                deliver(answer)

        timer = self._timers.call_later(engine_first.TIMEOUT, partial(note, "timed_out", True))
        submit(query, deliver=partial(note, "engine"))
        if sibling is not None:
            submit(sibling, deliver=partial(note, "sibling"))
