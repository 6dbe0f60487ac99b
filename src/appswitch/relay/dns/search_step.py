"""Keeps a search that has met one of our names from going on to the host's search domains (`dns/search_end.py`)."""

from collections.abc import Callable, Hashable, Sequence
from functools import lru_cache, partial

from appswitch.dns import aliases, search_end
from appswitch.dns import message as dns
from appswitch.dns.answers import Reply
from appswitch.dns.forward import Stats
from appswitch.dns.resolv_conf import FIRST_MARKER, SECOND_MARKER, has_markers, outside_domains
from appswitch.model import domains
from appswitch.model.identity import DOMAIN
from appswitch.relay.dns.query import Action, Deliver, ProgramQuery
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.dns.views import NameViews


class SearchEnd:
    def __init__(self, now: Callable[[], float], views: NameViews, resolver_file: ResolverFile, stats: Stats) -> None:
        self._now = now
        self._views = views
        self._resolver_file = resolver_file
        self._stats = stats
        self._announced = search_end.AnnouncedQueries()

    def step(self, query: ProgramQuery) -> Action | None:
        """Take a query of a search that has passed one of our names, or change it for the later steps."""
        asker = query.asker
        search = asker.container.search_domains if asker and asker.container else self._resolver_file.search
        outside, is_marked = _read_search_list(tuple(search))
        if not outside:
            return None
        try:
            dns.parse_query(query.message)
        except dns.MalformedDns:
            return None
        has_engine_file = asker is not None and asker.has_engine_names
        if not has_engine_file and is_marked:
            return self._follow_markers(query, outside)
        # With the switch's file, a search for a bare name comes to our domain before the host's.
        if isinstance(query.from_table, Reply) and (has_engine_file or query.name.endswith(f".{DOMAIN}")):
            query.from_table = Reply(search_end.with_cname(query.from_table.message))
        elif not has_engine_file and self._may_follow_our_name(query, outside):
            query.may_be_reused = False
            query.deliver = partial(_deliver_without_stranger, query.message, query.deliver)
        return None

    def _may_follow_our_name(self, query: ProgramQuery, outside: Sequence[str]) -> bool:
        """Return whether a search for an address that one of our names lacks would lead to this query."""
        if isinstance(query.from_table, Reply) or dns.question(query.message).qtype not in (dns.A, dns.AAAA):
            return False
        shorts = search_end.short_names(query.name, outside)
        return any(self._empty_answer_code(query, short) is not None for short in shorts)

    def _follow_markers(self, query: ProgramQuery, outside: Sequence[str]) -> Action | None:
        name = query.name
        if (short := name.removesuffix(f".{FIRST_MARKER}")) != name:
            if self._empty_answer_code(query, short) == dns.NOERROR:
                query.from_table = Reply(search_end.with_cname(search_end.empty_answer(query.message, dns.NOERROR)))
            return None
        if (short := name.removesuffix(f".{SECOND_MARKER}")) != name:
            is_ours = self._empty_answer_code(query, short) is not None
            return partial(self._announce, query, [f"{short}.{domain}" for domain in outside]) if is_ours else None
        for short in search_end.short_names(name, outside):
            if self._announced.is_due(_key(query, short), self._now()):  # Go searches on after the full name's failure
                return partial(self._fail, query)
            if self._empty_answer_code(query, short) is None:
                continue
            if self._announced.is_due(_key(query, name), self._now()):
                return partial(self._fail, query)
            # A cache, ours or the client's, would give this answer to the next search too.
            query.may_be_reused = False
            query.deliver = partial(_deliver_uncached, query.deliver)
            break
        return None

    def _announce(self, query: ProgramQuery, names: list[str]) -> None:
        for name in names:
            self._announced.add(_key(query, name), self._now())
        self._stats.add("dns_answered")
        # c-ares would cache a mere lack of data for an hour, whatever its TTL.
        query.deliver(search_end.empty_answer(query.message, dns.NXDOMAIN))

    def _fail(self, query: ProgramQuery) -> None:
        """Answer a query that may be a search's or a lookup of the full name. Any result would be wrong for one."""
        self._stats.add("dns_answered")
        query.deliver(dns.error(query.message, dns.SERVFAIL))

    def _empty_answer_code(self, query: ProgramQuery, name: str) -> int | None:
        """Return the response code if the table answers the same question about `name` without a record."""
        if not domains.is_name(name):
            return None
        decision = self._views.decide(aliases.query_for(query.message, name), query.asker, True)
        if not isinstance(decision, Reply):
            return None
        _, _, _, records, *_ = dns.HEADER.unpack_from(decision.message)
        code = dns.rcode(decision.message)
        return code if code in (dns.NOERROR, dns.NXDOMAIN) and not records else None


@lru_cache(maxsize=64)
def _read_search_list(search: tuple[str, ...]) -> tuple[Sequence[str], bool]:
    """Return the outside domains of a search list, and whether the switch's file puts the markers before them."""
    return outside_domains(search), has_markers(search)


def _deliver_uncached(deliver: Deliver, answer: bytes | None) -> None:
    deliver(answer and search_end.without_ttls(answer))


def _deliver_without_stranger(query: bytes, deliver: Deliver, answer: bytes | None) -> None:
    deliver(answer and search_end.without_stranger(query, answer))


def _key(query: ProgramQuery, name: str) -> Hashable:
    return query.program_id, name, dns.question(query.message).qtype
