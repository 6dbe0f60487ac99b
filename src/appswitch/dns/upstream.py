"""Converts a client's DNS query for an upstream server and the server's answer for a client, and caches such answers.

The id, the question's letter case and EDNS (RFC 6891, 6.2.6) belong to one hop. EDNS options are neither forwarded nor
cached for other clients. Answers are cached for their TTL (RFC 2181, 5; RFC 2308, 5) as whole messages, by question, so
the extra records of one answer are never used for another question. The caller supplies the time.

The cache learns whether a server varies the order of a name's addresses, and rotates them in a cached answer if it
does. Most clients use the first address, so a cache would otherwise send all of them to one. Only the addresses move.
Names and compression pointers stay in place, and a signature does not depend on the order (RFC 4034, 6.3).

Each lookup of a name with several addresses is forwarded until the order has changed, or has been the same
`FIXED_AFTER` times. Only then does the cache answer.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple

from appswitch.dns import message as dns

#: At either limit, the least recently used answer is dropped.
MAX_ENTRIES, MAX_SIZE = 2048, 4 << 20  # of the cache: answers, and their total bytes
MAX_LIFETIME = 60  # seconds to cache an answer at most; the host's own resolver caches it for its full TTL
#: Seconds to cache the answer that a name has no IPv6 address, if no SOA gives a TTL. The resolvers of many home
#: routers and container engines send none, and every getaddrinfo() for such a name would wait for them.
NO_IPV6_LIFETIME = 1
_TTL_STEP = 1  # seconds by which a cached answer's TTLs count down; in between, its copies stay valid
_INVALID_TTL = 0x80000000  # a TTL from this value up counts as zero (RFC 2181, 8)
_MIN_SOA_SIZE = 22  # bytes of data: two empty names and five numbers, of which the last limits negative caching

#: An order counts as fixed when this many answers in a row have had it. A server that shuffles two addresses is
#: mistaken for a fixed one once in 128 times.
FIXED_AFTER = 8
_ADDRESS_SIZES = {dns.A: 4, dns.AAAA: 16}


@lru_cache(maxsize=8)  # it is needed to ask the cache, and to store and reuse the answer
def key_of(query: dns.Query, raw: bytes) -> Hashable:
    """Return the cache key of a query: its name, type, class, and the flags that affect the answer."""
    edns = None if query.edns is None else (query.edns.dnssec_ok, max(query.size, dns.EDNS_SIZE))
    name = raw[dns.HEADER.size : query.end - 4].lower()  # length bytes are at most 63, so lower() leaves them alone
    return name, raw[query.end - 4 : query.end], query.flags & (dns.RD | dns.AD | dns.CD), edns


def question(query: dns.Query, raw: bytes, ident: int) -> bytes:
    """Return the query to send upstream for the client's query, whose bytes are `raw`."""
    extra = b"" if query.edns is None else dns.opt(query.edns.dnssec_ok, size=max(query.size, dns.EDNS_SIZE))
    header = dns.HEADER.pack(ident, query.flags & (dns.RD | dns.AD | dns.CD), 1, 0, 0, 1 if extra else 0)
    return header + raw[dns.HEADER.size : query.end] + extra


class UpstreamAnswer(NamedTuple):
    """An upstream's answer: its message, the offsets of its TTLs, and the seconds for which it may be cached."""

    message: bytes
    ttl_offsets: tuple[int, ...]
    lifetime: int
    #: Where the requested addresses are, if there are several that may change places.
    address_spans: tuple[slice, ...] = ()

    @property
    def addresses(self) -> list[bytes]:
        return [self.message[span] for span in self.address_spans]

    @property
    def rcode(self) -> int:
        """The lower four bits of the response code. Errors with EDNS's upper bits are passed through unchanged."""
        return dns.rcode(self.message)

    @property
    def truncated(self) -> bool:
        """Whether TC is set, so that the full answer needs TCP."""
        return bool(self.message[2] & dns.TC >> 8)

    def rotated(self) -> UpstreamAnswer:
        """Return the answer with its first address moved to the end."""
        message = _rotate(self.message, self.address_spans)
        return UpstreamAnswer(message, self.ttl_offsets, self.lifetime, self.address_spans)

    def for_client(self, query: dns.Query, raw: bytes, over_tcp: bool, age: int | None = None) -> bytes:
        """Return the response to the query `raw`, in its letter case. `age` is the seconds spent in the cache."""
        response = bytearray(self.message)
        response[:2] = raw[:2]
        if response[4:6] == b"\0\1":  # it has one question
            response[dns.HEADER.size : query.end] = raw[dns.HEADER.size : query.end]
        if age is not None:
            response[2] &= ~(dns.AA >> 8)  # a cached answer is not authoritative (RFC 1035, 4.1.1)
            for offset in self.ttl_offsets:
                remaining = max(0, int.from_bytes(response[offset : offset + 4], "big") - age)
                response[offset : offset + 4] = remaining.to_bytes(4, "big")
        message = bytes(response)
        size = dns.MAX_SIZE if over_tcp else query.size
        return message if len(message) <= size else dns.truncated(message, size)


def read(message: bytes) -> UpstreamAnswer:
    """Parse an answer that is known to match our query. Raises MalformedDns if its records cannot be read."""
    _, flags, questions, answers, authority, additional = dns.HEADER.unpack_from(message)
    if questions != 1:  # an error without a question: keep only its id and flags
        return UpstreamAnswer(message[:4] + bytes(8), (), 0)
    _, qtype, _, end = dns.question(message)
    patched = bytearray(message)
    ttl_offsets: list[int] = []
    lifetime = MAX_LIFETIME
    rcode = flags & 15
    requested: list[dns.ResourceRecord] = []  # the answers of the requested type
    has_soa = False  # it has an SOA, which gives the TTL of a negative answer (RFC 2308, 5)
    last = end
    for index, record in enumerate(dns.records(message, end, answers + authority + additional)):
        last = record.end
        if record.rtype == dns.OPT and index >= answers + authority:
            # An OPT record has the UDP size in place of the class, and the response code's upper bits in its TTL.
            patched[record.fields + 2 : record.fields + 4] = dns.EDNS_SIZE.to_bytes(2, "big")
            rcode |= record.ttl >> 24 << 4
            continue
        ttl_offsets.append(record.fields + 4)
        lifetime = min(lifetime, record.ttl if record.ttl < _INVALID_TTL else 0)
        if index < answers:
            if qtype in (record.rtype, dns.ANY):
                requested.append(record)
        elif index < answers + authority and record.rtype == dns.SOA and record.end - record.data >= _MIN_SOA_SIZE:
            has_soa = True
            minimum = int.from_bytes(message[record.end - 4 : record.end], "big")
            lifetime = min(lifetime, minimum if minimum < _INVALID_TTL else 0)
    is_cacheable = (rcode == dns.NOERROR and bool(requested)) or (rcode in (dns.NOERROR, dns.NXDOMAIN) and has_soa)
    if flags & dns.TC:
        lifetime = 0
    elif not is_cacheable:
        lacks_ipv6 = qtype == dns.AAAA and rcode == dns.NOERROR and not authority  # otherwise it is a referral
        lifetime = min(lifetime, NO_IPV6_LIFETIME) if lacks_ipv6 else 0
    spans = () if qtype == dns.ANY else _address_spans(message, requested)
    return UpstreamAnswer(bytes(patched[:last]), tuple(ttl_offsets), lifetime, spans)


class _AddressOrder(NamedTuple):
    """What a server's answers have shown: that their order varies, or how many in a row have had the same."""

    varies: bool = False
    repeats: int = 1

    @property
    def is_known(self) -> bool:
        return self.varies or self.repeats >= FIXED_AFTER

    def after(self, old: Sequence[bytes], new: Sequence[bytes], *, has_expired: bool) -> _AddressOrder:
        """Return what is known once an answer with the addresses `new` has followed one with `old`.

        Only the first address is compared, among those that both answers have. A change after the old answer's TTL
        (`has_expired`) may be a deliberate one, so the count then starts again.
        """
        common = set(old) & set(new)
        old_first = next((address for address in old if address in common), None)
        new_first = next((address for address in new if address in common), None)
        if old_first == new_first and not self.varies:
            return _AddressOrder(repeats=self.repeats + 1)
        return _AddressOrder(varies=not has_expired)


def _address_spans(message: bytes, records: Sequence[dns.ResourceRecord]) -> tuple[slice, ...]:
    """Return where the addresses of records of one type are, or nothing unless they are several of one name."""
    if len(records) < 2:
        return ()
    first = records[0]
    # Each record must have the first one's name, either spelled in the same way or as a pointer to it.
    owners = message[first.offset : first.fields], dns.pointer(first.offset)
    for record in records:
        is_address = record.rclass == dns.IN and record.end - record.data == _ADDRESS_SIZES.get(record.rtype)
        if not is_address or message[record.offset : record.fields] not in owners:
            return ()
    return tuple(slice(record.data, record.end) for record in records)


def _rotate(message: bytes, spans: Sequence[slice]) -> bytes:
    """Return the message with its first address moved to the end."""
    rotated = bytearray(message)
    for index, span in enumerate(spans):
        rotated[spans[index - 1]] = message[span]
    return bytes(rotated)


@dataclass(slots=True)
class _CachedAnswer:
    answer: UpstreamAnswer
    stored_at: float
    order: _AddressOrder

    def age(self, now: float) -> int:
        return int((now - self.stored_at) / _TTL_STEP) * _TTL_STEP

    def has_expired(self, now: float) -> bool:
        return int(now - self.stored_at) >= self.answer.lifetime


class Cache:
    """A least-recently-used cache, limited in entries and in bytes.

    An answer with several addresses is used only once the server has shown whether it varies their order.
    """

    def __init__(self, entries: int = MAX_ENTRIES, size: int = MAX_SIZE) -> None:
        self._max_entries, self._max_size = entries, size
        self._entries: dict[Hashable, _CachedAnswer] = {}
        self._size = 0

    def get(self, key: Hashable, now: float) -> tuple[UpstreamAnswer, int] | None:
        """Return the cached answer and its age in whole seconds, or None if the server must be asked."""
        if (entry := self._usable(key, now)) is None:
            return None
        if entry.order.varies:
            entry.answer = entry.answer.rotated()
        return entry.answer, entry.age(now)

    def unchanged_until(self, key: Hashable, now: float) -> float:
        """Return the time until which `get` gives the same records and age as now, or 0 if it has none."""
        if (entry := self._usable(key, now)) is None or entry.stored_at > now:
            return 0.0
        return entry.stored_at + min(entry.age(now) + _TTL_STEP, entry.answer.lifetime)

    def _usable(self, key: Hashable, now: float) -> _CachedAnswer | None:
        if (entry := self._entries.pop(key, None)) is None:
            return None
        self._entries[key] = entry  # move it to the end, as the most recently used
        if entry.answer.address_spans:  # it stays after it has expired, to be compared with the next answer
            return entry if entry.order.is_known and not entry.has_expired(now) else None
        if entry.has_expired(now):
            self._drop(key)
            return None
        return entry

    def put(self, key: Hashable, answer: UpstreamAnswer, now: float) -> None:
        """Store an answer that has just arrived, unless it is uncacheable or too large."""
        order = _AddressOrder()
        if answer.address_spans and (old := self._entries.get(key)) is not None:
            order = old.order.after(old.answer.addresses, answer.addresses, has_expired=old.has_expired(now))
        self._drop(key)
        if not 0 < len(answer.message) <= self._max_size // 16 or answer.lifetime <= 0:
            return
        self._entries[key] = _CachedAnswer(answer, now, order)
        self._size += len(answer.message)
        while len(self._entries) > self._max_entries or self._size > self._max_size:
            self._drop(next(iter(self._entries)))

    def clear(self) -> None:
        self._entries.clear()
        self._size = 0

    def _drop(self, key: Hashable) -> None:
        if key in self._entries:
            self._size -= len(self._entries.pop(key).answer.message)
