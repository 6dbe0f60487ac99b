"""Converts a client's DNS query for an upstream server, and the server's answer, fresh or cached, for a client.

The id, the question's letter case and EDNS (RFC 6891, 6.2.6) belong to one hop. EDNS options are neither forwarded nor
cached for other clients.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass

from appswitch.dns import message as m

MAX_LIFETIME = 60  # seconds to cache an answer at most; the host's own resolver caches it for its full TTL
_INVALID_TTL = 0x80000000  # a TTL from this value up counts as zero (RFC 2181, 8)


def key_of(query: m.Query, raw: bytes) -> Hashable:
    """Return the cache key of a query: its name, type, class, and the flags that affect the answer."""
    edns = None if query.edns is None else query.edns.dnssec_ok
    name = raw[m.HEADER.size : query.end - 4].lower()  # length bytes are at most 63, so lower() leaves them alone
    return name, raw[query.end - 4 : query.end], query.flags & (m.RD | m.AD | m.CD), edns


def question(query: m.Query, raw: bytes, ident: int) -> bytes:
    """Return the query to send upstream for the client's query, whose bytes are `raw`."""
    extra = b"" if query.edns is None else m.opt(query.edns.dnssec_ok)
    header = m.HEADER.pack(ident, query.flags & (m.RD | m.AD | m.CD), 1, 0, 0, 1 if extra else 0)
    return header + raw[m.HEADER.size : query.end] + extra


@dataclass(frozen=True, slots=True)
class UpstreamAnswer:
    """An upstream's answer: its message, the offsets of its TTLs, and the seconds for which it may be cached."""

    message: bytes
    ttl_offsets: tuple[int, ...]
    lifetime: int

    @property
    def rcode(self) -> int:
        """The lower four bits of the response code. Errors with EDNS's upper bits are passed through unchanged."""
        return self.message[3] & 15

    @property
    def truncated(self) -> bool:
        """Whether TC is set, so that the full answer needs TCP."""
        return bool(self.message[2] & m.TC >> 8)

    def for_client(self, query: m.Query, raw: bytes, over_tcp: bool, age: int | None = None) -> bytes:
        """Return the response to the query `raw`, in its letter case. `age` is the seconds spent in the cache."""
        response = bytearray(self.message)
        response[:2] = raw[:2]
        if response[4:6] == b"\0\1":
            response[m.HEADER.size : query.end] = raw[m.HEADER.size : query.end]
        if age is not None:
            response[2] &= ~(m.AA >> 8)  # a cached answer is not authoritative (RFC 1035, 4.1.1)
            for offset in self.ttl_offsets:
                remaining = max(0, int.from_bytes(response[offset : offset + 4], "big") - age)
                response[offset : offset + 4] = remaining.to_bytes(4, "big")
        message = bytes(response)
        size = m.MAX_SIZE if over_tcp else query.size
        return message if len(message) <= size else m.truncated(message, size)


def read(message: bytes) -> UpstreamAnswer:
    """Parse an answer that is known to match our query. Raises MalformedDns if its records cannot be read."""
    _, flags, questions, answers, authority, additional = m.HEADER.unpack_from(message)
    if questions != 1:
        return UpstreamAnswer(message[: m.HEADER.size - 8] + bytes(8), (), 0)
    end = m.question_end(message)
    qtype = int.from_bytes(message[end - 4 : end - 2], "big")
    patched = bytearray(message)
    ttl_offsets: list[int] = []
    lifetime = MAX_LIFETIME
    rcode = flags & 15
    has_answer = False  # it has a record of the requested type
    has_soa = False  # it has an SOA, which gives the TTL of a negative answer (RFC 2308, 5)
    last = end
    for index, record in enumerate(m.records(message, end, answers + authority + additional)):
        last = record.end
        if record.rtype == m.OPT and index >= answers + authority:
            patched[record.fields + 2 : record.fields + 4] = m.EDNS_SIZE.to_bytes(2, "big")
            rcode |= record.ttl >> 24 << 4
            continue
        ttl_offsets.append(record.fields + 4)
        lifetime = min(lifetime, record.ttl if record.ttl < _INVALID_TTL else 0)
        if index < answers:
            has_answer = has_answer or qtype in (record.rtype, m.ANY)
        elif index < answers + authority and record.rtype == m.SOA and record.end - record.data >= 22:
            has_soa = True
            minimum = int.from_bytes(message[record.end - 4 : record.end], "big")
            lifetime = min(lifetime, minimum if minimum < _INVALID_TTL else 0)
    is_cacheable = (rcode == m.NOERROR and has_answer) or (rcode in (m.NOERROR, m.NXDOMAIN) and has_soa)
    if flags & m.TC or not is_cacheable:
        lifetime = 0
    return UpstreamAnswer(bytes(patched[:last]), tuple(ttl_offsets), lifetime)
