"""Reads which addresses a DNS answer gives to the name that was asked for, through any aliases (CNAME)."""

from functools import lru_cache

from appswitch.dns import message as dns
from appswitch.model.address import MAPPED

#: By record type: the size of its data, and what precedes that in the switch's form of an address.
_FORMS = {dns.A: (4, MAPPED), dns.AAAA: (16, b"")}
#: A name has at most 127 labels, and no encoder needs more pointers than labels.
_MAX_STEPS = 256
_TO_QUESTION = dns.pointer(dns.HEADER.size)
#: The bytes of a label that need no escape.
_PLAIN = bytes(set(range(33, 127)) - set(b".\\"))


@lru_cache(maxsize=16)  # each step of a query asks for its name
def name_text(labels: dns.Labels) -> str:
    """Return a name in lower case. A dot in a label, and unprintable bytes, are escaped (RFC 1035, 5.1)."""
    if not b"".join(labels).translate(None, _PLAIN):
        return b".".join(labels).lower().decode()
    return ".".join(
        "".join(chr(c) if 32 < c < 127 and c not in b".\\" else f"\\{c:03}" for c in label.lower()) for label in labels
    )


def of_answer(answer: bytes) -> list[bytes]:
    """Return the addresses of the question's name. Records of unrelated names do not count. Raises MalformedDns."""
    _, _, questions, count, *_ = dns.HEADER.unpack_from(answer)
    if dns.rcode(answer) != dns.NOERROR or questions != 1 or not count:
        return []
    aliases: dict[bytes, bytes] = {}
    addresses: dict[bytes, list[bytes]] = {}
    end = dns.question(answer).end
    name = answer[dns.HEADER.size : end - 5].lower()  # without the root, type and class

    def owner(record: dns.ResourceRecord) -> bytes:
        return name if answer[record.offset : record.fields] == _TO_QUESTION else expand(answer, record.offset)

    for record in dns.records(answer, end, count):
        size, prefix = _FORMS.get(record.rtype, (None, b""))
        if record.rclass == dns.IN and record.rtype == dns.CNAME:
            aliases[owner(record)] = expand(answer, record.data)
        elif record.rclass == dns.IN and record.end - record.data == size:
            addresses.setdefault(owner(record), []).append(prefix + answer[record.data : record.end])
    while name in aliases and name not in addresses:
        name = aliases.pop(name)  # a loop ends, as each alias is followed once
    return addresses.get(name, [])


def expand(message: bytes, offset: int) -> bytes:
    """Return the encoded name at `offset`, in lower case, without compression and without the root."""
    name = b""
    for _ in range(_MAX_STEPS):
        if offset >= len(message) or 63 < (length := message[offset]) < 0xC0:
            break
        if length == 0:
            return name.lower()
        if length >= 0xC0:
            offset = int.from_bytes(message[offset : offset + 2]) & 0x3FFF
        else:
            name += message[offset : offset + 1 + length]
            offset += 1 + length
    raise dns.MalformedDns("a record's name has no end")
