"""Chooses a container's answer when both its engine's DNS server (e.g. Docker's) and the service table may know a name.

The engine's answer wins if it has the name. All types must come from the same source, or a client would mix the
records of two services. So the engine is also asked for an address type other than the client's: the *sibling*.
The table waits for both answers, however slow, because a name must not change its meaning with the server's speed.

The table answers without the engine for names below `appswitch`, reverse names of virtual IPs, and the container's
waits and aliases. It also does for a service on a shared network that has `appswitch.*` keys or also runs on another
host, so that balancing and health checks apply; pods and the default bridge are exempt from that. For any other name,
the table answers if the engine has no records, or never answers.

With `appswitch.egress=gateway`, the gateways resolve the names that the engine does not know.
"""

from dataclasses import dataclass, replace
from functools import partial

from appswitch.dns import message as dns
from appswitch.dns.answers import Reply
from appswitch.features.containers.relay.neighbour_names import NeighbourNames
from appswitch.relay.dns.query import Action, DnsParts, ProgramQuery
from appswitch.table.containers import name_precedence


class EngineFirst:
    def __init__(self, parts: DnsParts, neighbours: NeighbourNames) -> None:
        self._parts = parts
        self._neighbours = neighbours

    def ask_engine_first(self, query: ProgramQuery) -> Action | None:
        """Take a container's query that the table can answer, unless the table takes precedence. This is a `Step`."""
        asker = query.asker
        if asker is None or not asker.has_engine_names or not isinstance(query.from_table, Reply):
            return None

        def overrides_engine(name: str) -> bool:
            assert asker.identity is not None
            assert asker.container is not None
            return name_precedence.overrides_engine(self._parts.table, name, asker.identity, asker.container)

        if isinstance(self._parts.views.decide_among(overrides_engine, query.message, asker, query.over_tcp), Reply):
            return None
        # The engine would pass a name that it does not know on to the outside.
        if self._parts.filter.denial(asker, query.name) is not None:
            return self._neighbours.answer(query)
        return partial(self._ask, query, query.from_table.message)

    def _ask(self, query: ProgramQuery, from_table: bytes) -> None:
        """Ask the engine's resolver, and answer with `from_table` if that has no answer."""
        upstream = self._parts.upstream
        deliver = upstream.delivery(query)
        answers = CandidateAnswers(from_table)
        done = False

        def on_result(field: str, value: bytes) -> None:
            """Set one field of `answers`, and deliver the answer as soon as it is decided."""
            nonlocal done
            setattr(answers, field, value)
            if not done and (answer := answers.choose()) is not None:
                done = True
                if answer is from_table:
                    self._parts.stats.add("dns_answered")
                deliver(answer)

        upstream.ask(query, partial(on_result, "engine"))
        upstream.ask(replace(query, message=sibling(query.message)), partial(on_result, "sibling"))


def sibling(query: bytes) -> bytes:
    """Return a well-formed query with another type: AAAA in place of A, and A in place of any other."""
    parsed = dns.parse_query(query)
    other = dns.AAAA if parsed.qtype == dns.A else dns.A
    return query[: parsed.end - 4] + other.to_bytes(2, "big") + query[parsed.end - 2 :]


def has_records(answer: bytes | None) -> bool:
    """Return whether an answer has data. Existence is not enough: top-level domains such as `store` and `app` exist."""
    if answer is None:
        return False
    _, flags, _, records, *_ = dns.HEADER.unpack_from(answer)
    return bool(dns.rcode(answer) == dns.NOERROR and (records or flags & dns.TC))


@dataclass(slots=True)
class CandidateAnswers:
    """The answers received so far for one query. `engine` and `sibling` are None until they arrive."""

    table: bytes
    engine: bytes | None = None
    sibling: bytes | None = None

    def choose(self) -> bytes | None:
        """Return the answer for the client, or None if it must wait."""
        if has_records(self.engine) or has_records(self.sibling):
            return self.engine
        complete = self.engine is not None and self.sibling is not None
        return self.table if complete else None
