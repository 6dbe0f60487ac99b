"""The DNS wire format (RFC 1035, 4.1): the few parts that must be read or written without decoding a whole message.

A query comes from a program that may be hostile. The parser therefore takes linear time and follows no compression
pointer. A query needs none, because its question is the first name. upstream.py reads the answers of servers.
"""

import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

HEADER = struct.Struct("!6H")
_FIELDS = struct.Struct("!HHIH")  # of a record, after its name: type, class, TTL, data length
_TYPE_AND_CLASS = struct.Struct("!HH")  # of a question, after its name
_END_OF_LONGEST_NAME = HEADER.size + 255
MAX_SIZE = 65535  # bytes; the limit of the length prefix of DNS over TCP
CLASSIC_UDP_SIZE = 512  # bytes of a UDP message without EDNS0 (RFC 1035, 4.2.1)
EDNS_SIZE = 1232  # bytes that we send and announce; fits every IPv6 path without fragments (RFC 9715)

QR, AA, TC, RD, RA, AD, CD = 0x8000, 0x0400, 0x0200, 0x0100, 0x0080, 0x0020, 0x0010
_OPCODE = 0x7800
NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED = range(6)
A, NS, CNAME, SOA, PTR, AAAA, SRV, OPT, IXFR, AXFR, ANY = 1, 2, 5, 6, 12, 28, 33, 41, 251, 252, 255
IN = 1
UPDATE = 5  # an opcode (RFC 2136)

#: A name, without the root.
Labels = tuple[bytes, ...]


class MalformedDns(ValueError):
    """A DNS message cannot be parsed."""


class Edns(NamedTuple):
    """A query's OPT record (RFC 6891): the UDP size that its sender accepts, the version, and the DNSSEC OK bit."""

    size: int
    version: int
    dnssec_ok: bool


class Query(NamedTuple):
    """A query with one question. `labels` keep their case and omit the root; `end` is the offset after the question."""

    id: int
    flags: int
    labels: tuple[bytes, ...]
    qtype: int
    qclass: int
    end: int
    edns: Edns | None
    #: The limit on `size`.
    max_size: int = EDNS_SIZE

    @property
    def size(self) -> int:
        """The largest answer that this client accepts over UDP, in bytes."""
        if self.edns is None:
            return CLASSIC_UDP_SIZE
        return max(CLASSIC_UDP_SIZE, min(self.edns.size, self.max_size))


def opcode(flags: int) -> int:
    """Return the opcode in the header's flags. 0 is QUERY."""
    return flags >> 11 & 15


def rcode(message: bytes) -> int:
    """Return the response code in a message's header, without the upper bits that EDNS may add."""
    return message[3] & 15


class Question(NamedTuple):
    labels: tuple[bytes, ...]
    qtype: int
    qclass: int
    end: int  # the offset after it


@lru_cache(maxsize=16)  # a forwarded query and its answer are read many times
def question(message: bytes) -> Question:
    """Return the first question. Raises MalformedDns if it cannot be read."""
    # A query and its answer share that section. Unless a label has a zero, the first one ends the name.
    try:
        return _cached_question(message[HEADER.size : message.find(0, HEADER.size, _END_OF_LONGEST_NAME) + 5])
    except MalformedDns:
        return _parse_question(message)


@lru_cache(maxsize=64)
def _cached_question(section: bytes) -> Question:
    return _parse_question(bytes(HEADER.size) + section)


def _parse_question(message: bytes) -> Question:
    labels: list[bytes] = []
    offset = HEADER.size
    try:
        while length := message[offset]:
            if length > 63:
                raise MalformedDns("the question's name holds a pointer or an unknown kind of label")
            start = offset + 1
            offset = start + length
            if offset >= _END_OF_LONGEST_NAME:
                raise MalformedDns("the question's name is longer than 255 octets")
            labels.append(message[start:offset])
        qtype, qclass = _TYPE_AND_CLASS.unpack_from(message, offset + 1)
    except IndexError:
        raise MalformedDns("the question's name has no end") from None
    except struct.error:
        raise MalformedDns("the question is cut off") from None
    return Question(tuple(labels), qtype, qclass, offset + 1 + _TYPE_AND_CLASS.size)


def skip_name(message: bytes, offset: int) -> int:
    """Return the offset after the name at `offset`. A pointer ends a name, and is not followed."""
    while offset < len(message):
        length = message[offset]
        if length == 0:
            return offset + 1
        if length >= 0xC0:
            return offset + 2
        if length > 63:
            break
        offset += 1 + length
    raise MalformedDns("a record's name has no end")


class ResourceRecord(NamedTuple):
    """A record's offsets in its message (name, fixed fields, data, end), and its type, class and TTL."""

    offset: int
    fields: int
    data: int
    end: int
    rtype: int
    rclass: int
    ttl: int


def records(message: bytes, offset: int, count: int) -> Iterator[ResourceRecord]:
    """Yield `count` records, starting at `offset`. Raises MalformedDns at one that cannot be read."""
    for _ in range(count):
        fields = skip_name(message, offset)
        data = fields + _FIELDS.size
        if data > len(message):
            raise MalformedDns("a record is cut off")
        rtype, rclass, ttl, rdlength = _FIELDS.unpack_from(message, fields)
        if data + rdlength > len(message):
            raise MalformedDns("a record's data is cut off")
        yield ResourceRecord(offset, fields, data, data + rdlength, rtype, rclass, ttl)
        offset = data + rdlength


def _edns(message: bytes, offset: int, count: int, additional: int) -> Edns | None:
    """Return the OPT record, which must be among the last `additional` of the `count` records at `offset`."""
    edns: Edns | None = None
    for index, record in enumerate(records(message, offset, count)):
        if record.rtype != OPT:
            continue
        if edns is not None or message[record.offset] != 0 or index < count - additional:
            raise MalformedDns("an OPT record in a place where none may be")
        edns = Edns(size=record.rclass, version=record.ttl >> 16 & 0xFF, dnssec_ok=bool(record.ttl & 0x8000))
    return edns


def name(labels: Sequence[bytes]) -> bytes:
    """Encode a name without compression. The labels must be valid."""
    return b"".join(bytes((len(label),)) + label for label in labels) + b"\0"


def pointer(offset: int) -> bytes:
    """Return a compression pointer to `offset`, which must be below 16384 (RFC 1035, 4.1.4)."""
    return (0xC000 | offset).to_bytes(2, "big")


def record(owner: bytes, rtype: int, ttl: int, data: bytes) -> bytes:
    """Encode a record of class IN. `owner` is an encoded name."""
    return owner + _FIELDS.pack(rtype, IN, ttl, len(data)) + data


def opt(dnssec_ok: bool, rcode: int = 0, size: int = EDNS_SIZE) -> bytes:
    """Encode our OPT record: version 0, no options, and the upper bits of the extended `rcode`."""
    return b"\0" + _FIELDS.pack(OPT, size, rcode >> 4 << 24 | (0x8000 if dnssec_ok else 0), 0)


@lru_cache(maxsize=8)  # a forwarded query is parsed three times
def parse_query(message: bytes) -> Query:
    """Parse a query. Raises MalformedDns if it is invalid, or does not have exactly one question (RFC 9619)."""
    if len(message) < HEADER.size:
        raise MalformedDns("shorter than a header")
    ident, flags, questions, answers, authority, additional = HEADER.unpack_from(message)
    if questions != 1:
        raise MalformedDns(f"{questions} questions")
    labels, qtype, qclass, end = question(message)
    count = answers + authority + additional
    edns = _edns(message, end, count, additional) if count else None
    return Query(ident, flags, labels, qtype, qclass, end, edns)


def error(message: bytes, rcode: int) -> bytes:
    """Return an error response that echoes the question and EDNS if readable. `message` must have a full header."""
    ident, flags, questions, *_ = HEADER.unpack_from(message)
    echoed = record = b""
    with suppress(MalformedDns):
        if questions == 1:
            echoed = message[HEADER.size : question(message).end]
        edns = parse_query(message).edns
        record = b"" if edns is None else opt(edns.dnssec_ok)
    flags = QR | RA | flags & (_OPCODE | RD | CD) | rcode
    return HEADER.pack(ident, flags, 1 if echoed else 0, 0, 0, 1 if record else 0) + echoed + record


def truncated(answer: bytes, size: int = 0) -> bytes:
    """Return `answer` truncated and with TC set, so that the client retries over TCP (RFC 2181, 9).

    It keeps the OPT record and the answers that fit into `size` bytes, because some resolvers use those and never retry
    (musl before 1.2.4). An unreadable answer is returned unchanged.
    """
    try:
        ident, flags, questions, answers, *others = HEADER.unpack_from(answer)
        end = question(answer).end if questions == 1 else HEADER.size
        all_records = list(records(answer, end, answers + sum(others)))
    except struct.error, MalformedDns:
        return answer
    opts = [answer[record.offset : record.end] for record in all_records if record.rtype == OPT][:1]
    space = size - sum(map(len, opts))
    fitting_ends = [record.end for record in all_records[:answers] if record.end <= space]
    head = HEADER.pack(ident, flags | TC, 1 if questions == 1 else 0, len(fitting_ends), 0, len(opts))
    return head + answer[HEADER.size : fitting_ends[-1] if fitting_ends else end] + b"".join(opts)


def answers_query(answer: bytes, query: bytes) -> bool:
    """Return whether `answer` responds to `query`: the id, opcode and question match (RFC 5452, 9.1).

    Case is ignored, because some servers fold it. An error without a question matches by its id, because servers that
    cannot parse the question answer that way.
    """
    if len(answer) < HEADER.size:
        return False
    ident, flags, questions, _, _, _ = HEADER.unpack_from(answer)
    asked_id, asked_flags, _, _, _, _ = HEADER.unpack_from(query)
    if ident != asked_id or not flags & QR or (flags ^ asked_flags) & _OPCODE:
        return False
    if questions != 1:
        return questions == 0 and rcode(answer) != NOERROR
    try:
        end = question(query).end
    except MalformedDns:
        return False
    name, fields = slice(HEADER.size, end - 4), slice(end - 4, end)  # lower() leaves the lengths of labels alone
    return answer[name].lower() == query[name].lower() and answer[fields] == query[fields]
