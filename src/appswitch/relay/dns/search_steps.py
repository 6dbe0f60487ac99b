"""Keeps a search that has met one of our names from going on to the host's search domains (`dns/search_end.py`)."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from functools import partial

from appswitch.dns import aliases, search_end
from appswitch.dns import message as dns
from appswitch.dns.answers import Reply
from appswitch.dns.forward import Stats
from appswitch.dns.resolv_conf import MARKER_DOMAIN, outside_domains
from appswitch.model import domains
from appswitch.model.identity import DOMAIN
from appswitch.relay.dns.query import Action, ProgramQuery
from appswitch.relay.dns.resolver_file import ResolverFile
from appswitch.relay.dns.views import NameViews


class SearchSteps:
    """Has two steps for `queries.py`. Both may change a query that they pass on."""

    def __init__(self, now: Callable[[], float], views: NameViews, resolver_file: ResolverFile, stats: Stats) -> None:
        self._now = now
        self._views = views
        self._resolver_file = resolver_file
        self._stats = stats
        self._announced = search_end.AnnouncedQueries()

    def add_cname(self, query: ProgramQuery) -> None:
        """Put a CNAME into the table's empty answer, where it is the last one before the outside search domains.

        With the switch's resolv.conf, that is the answer below our domain. So a client that never searches, such as
        `dig web AAAA`, gets a plain empty answer.
        """
        if not isinstance(query.from_table, Reply) or not self._domains(query):
            return
        answer = search_end.with_cname(query.from_table.message)
        if answer is not query.from_table.message and (_has_engine_file(query) or query.name.endswith(f".{DOMAIN}")):
            query.from_table = Reply(answer)

    def end_search(self, query: ProgramQuery) -> Action | None:
        """Take the queries of a search that has passed one of our names, from the marker's on."""
        if _has_engine_file(query) or not (outside := self._domains(query)):
            return None
        try:
            dns.parse_query(query.message)
        except dns.MalformedDns:
            return None
        name = query.name
        for short in search_end.short_names(name, [MARKER_DOMAIN]):
            if self._is_ours(query, short):
                return partial(self._announce, query, [f"{short}.{domain}" for domain in outside])
        if self._announced.is_due(_key(query, name), self._now()):
            return partial(self._deny_announced, query)
        if any(self._is_ours(query, short) for short in search_end.short_names(name, outside)):
            query.may_be_reused = False  # a cache could not tell the next search from this lookup
        return None

    def _announce(self, query: ProgramQuery, names: list[str]) -> None:
        for name in names:
            self._announced.add(_key(query, name), self._now())
        self._deny(query)

    def _deny_announced(self, query: ProgramQuery) -> None:
        self._announced.remove(_key(query, query.name))
        self._deny(query)

    def _deny(self, query: ProgramQuery) -> None:
        """Say that the name does not exist. Without an SOA record, no client caches that (RFC 2308, 5)."""
        self._stats.add("dns_answered")
        query.deliver(dns.error(query.message, dns.NXDOMAIN))

    def _is_ours(self, query: ProgramQuery, name: str) -> bool:
        """Return whether the table answers the asker's queries for a name."""
        if not domains.is_name(name):
            return False
        return isinstance(self._views.decide(aliases.query_for(query.message, name), query.asker, True), Reply)

    def _domains(self, query: ProgramQuery) -> list[str]:
        container = query.asker.container if query.asker else None
        return outside_domains(container.search_domains if container else self._resolver_file.search)


def _has_engine_file(query: ProgramQuery) -> bool:
    """Return whether the asker is a container with its engine's resolv.conf, which has neither of our domains."""
    return query.asker is not None and query.asker.has_engine_names


def _key(query: ProgramQuery, name: str) -> Hashable:
    return query.program_id, name, dns.question(query.message).qtype
