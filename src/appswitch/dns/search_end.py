"""Ends a resolver's search at one of our names, also if that name lacks the type that was asked for. It does no I/O.

After an empty answer for `db.appswitch`, most resolvers try the host's next search domain, and `db.corp.example` may be
a stranger. That query looks exactly like a lookup of the full name, which must succeed. Two things tell them apart:

- glibc stops at any answer that has a record. So an empty answer for an address gets a CNAME (`with_cname`).
- Go and c-ares stop only at an address. So the programs' search list has a marker before the host's domains. A
  query below it shows that a search is under way, and announces the queries that follow (`AnnouncedQueries`).
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence

from appswitch.dns import message as dns
from appswitch.dns.answers import SAME_NAME_LABEL, TTL
from appswitch.limits.bounded_dict import BoundedDict

#: Seconds after which a search that has not sent an announced query counts as cancelled.
ANNOUNCEMENT_LIFETIME = 5.0
#: The number of different announced queries. Beyond it, the oldest is forgotten, and would be forwarded.
_MAX_ANNOUNCED = 16384
_MAX_NAME_SIZE = 255


def with_cname(answer: bytes) -> bytes:
    """Add a CNAME to one of our answers, if it says that a name lacks the requested address family.

    The target resolves as the name does, because a caching client applies the CNAME to the other family too. Its
    underscore keeps musl from reporting it as the canonical name.
    """
    ident, flags, questions, answers, *others = dns.HEADER.unpack_from(answer)
    if dns.rcode(answer) != dns.NOERROR or answers or not flags & dns.AA:
        return answer
    labels, query_type, _, end = dns.question(answer)
    if query_type not in (dns.A, dns.AAAA) or labels[0].lower() == SAME_NAME_LABEL:
        return answer
    if len(dns.name([SAME_NAME_LABEL, *labels])) > _MAX_NAME_SIZE:
        return answer
    to_question = dns.pointer(dns.HEADER.size)
    cname = dns.record(to_question, dns.CNAME, TTL, dns.name([SAME_NAME_LABEL])[:-1] + to_question)
    # The later records point only into the question, so they may move.
    return dns.HEADER.pack(ident, flags, questions, 1, *others) + answer[dns.HEADER.size : end] + cname + answer[end:]


def short_names(name: str, domains: Sequence[str]) -> list[str]:
    """Return the names from which a search through `domains` would lead to `name`."""
    return [name.removesuffix(f".{domain}") for domain in domains if name.endswith(f".{domain}")]


class AnnouncedQueries:
    """Counts the queries that searches are about to send. Several threads may search for the same name at once."""

    def __init__(self) -> None:
        #: How many are due, and until when.
        self._due = BoundedDict[Hashable, tuple[int, float]](_MAX_ANNOUNCED)

    def add(self, query: Hashable, now: float) -> None:
        self._due[query] = self._count(query, now) + 1, now + ANNOUNCEMENT_LIFETIME

    def is_due(self, query: Hashable, now: float) -> bool:
        return self._count(query, now) > 0

    def remove(self, query: Hashable) -> None:
        """Note that one of the announced queries has arrived."""
        count, until = self._due.pop(query)
        if count > 1:
            self._due[query] = count - 1, until

    def _count(self, query: Hashable, now: float) -> int:
        count, until = self._due.get(query, (0, now))
        return count if now < until else 0
