"""Turns a query for an alias into one for an outside name, and that name's answer into the alias's, with a CNAME."""

from appswitch.dns import message as dns
from appswitch.dns.addresses import expand
from appswitch.dns.answers import TTL

_MX = 15
#: The types whose data may have compressed names (RFC 3597, 4): the bytes before the first name, and how many follow.
_NAMES_IN_DATA = {dns.NS: (0, 1), dns.CNAME: (0, 1), dns.SOA: (0, 2), dns.PTR: (0, 1), _MX: (2, 1), dns.SRV: (6, 1)}
_MAX_POINTER = 0x3FFF


def query_for(query: bytes, name: str) -> bytes:
    """Return a well-formed query with another name in its question."""
    parsed = dns.parse_query(query)
    opt = b"" if parsed.edns is None else dns.opt(parsed.edns.dnssec_ok, size=parsed.size)
    header = dns.HEADER.pack(parsed.id, parsed.flags, 1, 0, 0, 1 if opt else 0)
    return header + dns.name(name.encode().split(b".")) + query[parsed.end - 4 : parsed.end] + opt


def answer_for(query: bytes, answer: bytes, *, over_tcp: bool) -> bytes:
    """Return the response to the alias's `query`, given the answer to its `query_for`."""
    if code := dns.rcode(answer):
        return dns.error(query, code)
    parsed = dns.parse_query(query)
    try:
        records = _records(answer, parsed.end)
    except dns.MalformedDns:
        return dns.error(query, dns.SERVFAIL)
    _, flags, *_ = dns.HEADER.unpack_from(answer)
    opt = [] if parsed.edns is None else [dns.opt(parsed.edns.dnssec_ok)]
    header = dns.HEADER.pack(parsed.id, flags & ~dns.AD, 1, len(records), 0, len(opt))  # nobody has signed the alias
    response = b"".join([header, query[dns.HEADER.size : parsed.end], *records, *opt])
    limit = dns.MAX_SIZE if over_tcp else parsed.size
    return response if len(response) <= limit else dns.truncated(response, limit)


def _records(answer: bytes, offset: int) -> list[bytes]:
    """Encode the alias's CNAME and the answer's records for a message in which they begin at `offset`."""
    _, _, _, count, *_ = dns.HEADER.unpack_from(answer)
    fields = [(dns.pointer(dns.HEADER.size), dns.CNAME, TTL, _name_at(answer, dns.HEADER.size))]
    for record in dns.records(answer, dns.question(answer).end, count):
        fields.append((_name_at(answer, record.offset), record.rtype, record.ttl, _data(answer, record)))
    pointers: dict[bytes, bytes] = {}
    encoded = []
    for owner, kind, ttl, data in fields:
        encoded.append(dns.record(pointers.get(owner, owner), kind, ttl, data))
        offset += len(encoded[-1])
        if kind == dns.CNAME and offset <= _MAX_POINTER:
            pointers[data] = dns.pointer(offset - len(data))
    return encoded


def _data(answer: bytes, record: dns.ResourceRecord) -> bytes:
    """Return a record's data without pointers, which would be wrong in another message."""
    skipped, count = _NAMES_IN_DATA.get(record.rtype, (0, 0))
    offset = record.data + skipped
    data = answer[record.data : offset]
    for _ in range(count):
        data += _name_at(answer, offset)
        offset = dns.skip_name(answer, offset)
    data += answer[offset : record.end]
    if offset > record.end or len(data) > dns.MAX_SIZE:
        raise dns.MalformedDns("a record's names do not fit into its data")
    return data


def _name_at(message: bytes, offset: int) -> bytes:
    name = expand(message, offset) + b"\0"
    if len(name) > 255:
        raise dns.MalformedDns("a record's name is longer than 255 octets")
    return name
