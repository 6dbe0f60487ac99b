"""Ends a resolver's search at one of our names, also if that name lacks the type that was asked for. It does no I/O.

After an empty answer for `db.appswitch`, most resolvers try the host's next search domain, and `db.corp.example` may be
a stranger. That query looks exactly like a lookup of the full name, which must succeed. So the programs' search list
has two *markers* between our domain and the host's, which only such a search reaches with one of our names:

1. glibc stops at any answer that has a record. So the answer at the first marker has a CNAME (`with_cname`).
2. Go and c-ares stop only at an address. Their query at the second marker announces those that follow
   (`AnnouncedQueries`). Any such query may also be a lookup of the full name, so all get SERVFAIL for a while.

Where the list has no markers, as in the file of a container's engine, the name's own empty answer gets the CNAME. If
the switch's own list is too long for them, a stranger's address for such a search is left out of the answer.
"""

import struct
from collections.abc import Hashable, Sequence

from appswitch.dns import message as dns
from appswitch.dns import upstream
from appswitch.dns.answers import SAME_NAME_LABEL, TTL
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds within which a search sends the queries that it has announced.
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


def empty_answer(query: bytes, code: int) -> bytes:
    """Return a negative answer that nobody may cache, for a well-formed query of a name with several labels.

    It has an SOA record with a TTL of 0, because Unbound keeps an answer without one for some seconds.
    """
    response = dns.error(query, code)
    ident, flags, questions, _, _, additional = dns.HEADER.unpack_from(response)
    labels, _, _, end = dns.question(response)
    parent = dns.pointer(dns.HEADER.size + 1 + len(labels[0]))
    soa = dns.record(parent, dns.SOA, 0, parent + parent + struct.pack("!5I", 1, 60, 60, 60, 0))
    header = dns.HEADER.pack(ident, flags | dns.AA, questions, 0, 1, additional)
    return header + response[dns.HEADER.size : end] + soa + response[end:]


def without_ttls(answer: bytes) -> bytes:
    """Return an answer with each TTL set to 0."""
    try:
        offsets = upstream.read(answer).ttl_offsets
    except dns.MalformedDns:
        return answer
    changed = bytearray(answer)
    for offset in offsets:
        changed[offset : offset + 4] = bytes(4)
    return bytes(changed)


def short_names(name: str, domains: Sequence[str]) -> list[str]:
    """Return the names from which a search through `domains` would lead to `name`."""
    return [name.removesuffix(f".{domain}") for domain in domains if name.endswith(f".{domain}")]


def without_stranger(query: bytes, answer: bytes) -> bytes:
    """Return a server's answer if it has no record, and otherwise an empty one.

    With SERVFAIL, musl would fail a lookup of the full name in the other address family too.
    """
    _, flags, _, records, *_ = dns.HEADER.unpack_from(answer)
    return empty_answer(query, dns.NOERROR) if records or flags & dns.TC else answer


class AnnouncedQueries:
    """The queries that searches are about to send. One that arrives stays announced, because it may be another's."""

    def __init__(self) -> None:
        self._due_until = BoundedDict[Hashable, float](_MAX_ANNOUNCED)

    def add(self, query: Hashable, now: float) -> None:
        self._due_until[query] = now + ANNOUNCEMENT_LIFETIME

    def is_due(self, query: Hashable, now: float) -> bool:
        return now < self._due_until.get(query, now)
