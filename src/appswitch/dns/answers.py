"""Decides how to handle a program's DNS query: answer it from the service table, forward it, or drop it.

A name in the table is answered here, both bare (`web`) and under the domain (`web.appswitch`), as are the SRV names
below it (`_80._tcp.web`, `_http._tcp.web`). So are, whether known or not, all names under the domain, `localhost` (RFC
6761, 6.3) and the reverse names of the virtual IP range. Everything else goes to the host's resolvers.

`instances.web` has an address for each instance, and `_80._tcp.instances.web` an SRV record. Its target is the
instance's hostname, or else a name such as `100-70-1-3.instances.web`.

All clients get the same answers, except for names that a program waits for (`WithExpectedNames`) and its aliases
(`WithAliases`). Nothing is cached here.
"""

import ipaddress
import math
import struct
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import chain
from typing import Any, Protocol

from appswitch.dns import message as dns
from appswitch.dns import ports
from appswitch.dns.message import Labels
from appswitch.model.instance_address import LIST_LABEL, listed_name
from appswitch.model.options import links

_PROTOCOLS = {b"_tcp": 6, b"_udp": 17}
TTL = 5  # seconds; names move, so neither positive nor negative answers may be cached for long
#: Local answers cross no network, so they may be as large as a UDP datagram, if the client accepts that.
_MAX_UDP_SIZE = 65507
#: A name with this label in front resolves as it does without. It is the target of the CNAMEs in `search_end.py`.
SAME_NAME_LABEL = b"_same"
BADVERS = 16  # RFC 6891, 9: an extended response code, whose upper bits go in the OPT record

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class NameDirectory(Protocol):
    """The resolver's view of the service table. Names are in lower case, and without the domain."""

    def addresses(self, name: str) -> list[str] | None:
        """Return the virtual IPv4 and IPv6 addresses of `name`, or None if no program has that name."""

    def names(self, address: str) -> list[str]:
        """Return the names of `address`, which is in canonical text. The list is empty if it is unknown."""

    def serves(self, name: str, protocol: int, port: int) -> bool:
        """Return whether `name` has a generally reachable service at this port. `protocol` is an IP protocol number."""

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        """Return a name and an address for each instance of `name`, or for those that serve a protocol and port."""


@dataclass(frozen=True, slots=True)
class WithExpectedNames:
    """A directory in which the `expected` names resolve even before any program has them."""

    known: NameDirectory
    expected: Mapping[str, str]

    def addresses(self, name: str) -> list[str] | None:
        addresses = self.known.addresses(name)
        return [self.expected[name]] if addresses is None and name in self.expected else addresses

    def names(self, address: str) -> list[str]:
        return self.known.names(address)

    def serves(self, name: str, protocol: int, port: int) -> bool:
        return self.known.serves(name, protocol, port)

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        return self.known.instances(name, service)


@dataclass(frozen=True, slots=True)
class WithAliases:
    """A directory in which the aliases in `links` stand for other names, whether those exist or not."""

    known: NameDirectory
    links: Mapping[str, str]

    def addresses(self, name: str) -> list[str] | None:
        return self.known.addresses(self._target(name))

    def names(self, address: str) -> list[str]:
        return self.known.names(address)

    def serves(self, name: str, protocol: int, port: int) -> bool:
        return self.known.serves(self.links.get(name, name), protocol, port)

    def instances(self, name: str, service: tuple[int, int] | None) -> dict[str, str]:
        return self.known.instances(self._target(name), service)

    def _target(self, name: str) -> str:
        if (linked := self.links.get(name)) is None:
            return name
        addresses = self.known.addresses(linked)
        return links.target(name, linked, self.known.names(addresses[0])) if addresses else linked


@dataclass(frozen=True, slots=True)
class Reply:
    """Send `message` to the client."""

    message: bytes


@dataclass(frozen=True, slots=True)
class Forward:
    """Forward the query to the host's resolvers."""


@dataclass(frozen=True, slots=True)
class Ignore:
    """Send no response, because one would be wrong or could be abused."""

    reason: str


_PRINTABLE = bytes(range(0x21, 0x7F))
Decision = Reply | Forward | Ignore
_FORWARD = Forward()


def decide(
    query: bytes,
    directory: NameDirectory,
    *,
    domain: str = "appswitch",
    over_tcp: bool,
    virtual_range: str = "100.64.0.0/10",
) -> Decision:
    """Decide how to handle `query`, an untrusted DNS message without a length prefix.

    Raises only what `directory` raises, and ValueError if that returns an invalid address.
    """
    if len(query) < dns.HEADER.size:
        return Ignore("shorter than a DNS header")
    _, flags, *_ = dns.HEADER.unpack_from(query)
    if flags & dns.QR:
        return Ignore("a response, not a query")
    if dns.opcode(flags) != 0:
        return Reply(dns.error(query, dns.NOTIMP))
    try:
        parsed = dns.parse_query(query)
    except dns.MalformedDns:
        return Reply(dns.error(query, dns.FORMERR))
    if parsed.edns is not None and parsed.edns.version != 0:
        return Reply(_build(parsed, _LocalAnswer(BADVERS), over_tcp))
    answer = _look_up(parsed, directory, domain, _network(virtual_range))
    return _FORWARD if answer is None else Reply(_build(parsed, answer, over_tcp))


def with_addresses(query: bytes, addresses: list[str], *, over_tcp: bool) -> bytes:
    """Return the answer to a well-formed query, for a name that has only these addresses."""
    parsed = dns.parse_query(query)
    return _build(parsed, _existing_name(parsed, _address_records(addresses), parsed.labels), over_tcp)


@dataclass(frozen=True, slots=True)
class _LocalAnswer:
    """An answer before it is encoded. Each record is a type and a value."""

    rcode: int
    records: Sequence[tuple[int, Any]] = ()
    zone: Labels | None = None  # for which the answer is authoritative; an empty answer has its SOA
    additional: Sequence[tuple[str, str]] = ()  # the SRV records' targets, each with one of its addresses


@lru_cache(maxsize=8)
def _network(text: str) -> Network:
    return ipaddress.ip_network(text)


@lru_cache(maxsize=8)
def _labels_of(domain: str) -> Labels:
    return tuple(domain.lower().encode("ascii").split(b".")) if domain else ()


def _dotted_name(labels: Sequence[bytes]) -> str | None:
    """Return labels as a lower-case dotted name, or None if one has a character that none of our names can have."""
    joined = b".".join(labels).lower()
    if joined.count(b".") != max(0, len(labels) - 1) or joined.translate(None, _PRINTABLE):
        return None
    return joined.decode("ascii")


def _look_up(query: dns.Query, directory: NameDirectory, domain: str, virtual: Network) -> _LocalAnswer | None:
    """Return the local answer to a well-formed query, or None if it must be forwarded."""
    if query.qtype in (dns.AXFR, dns.IXFR):
        return _LocalAnswer(dns.REFUSED)  # a zone transfer takes many messages, so it cannot be forwarded either
    if query.qclass not in (dns.IN, dns.ANY) or not query.labels:
        return None
    labels = query.labels
    if len(labels) > 1 and labels[0].lower() == SAME_NAME_LABEL:
        labels = labels[1:]
    last_label = labels[-1].lower()
    if last_label == b"localhost":
        return _existing_name(query, _address_records(["127.0.0.1", "::1"]), labels[-1:])
    if last_label == b"arpa" and (reverse := _look_up_reverse(query, directory, domain, virtual)):
        return reverse
    suffix = _labels_of(domain)
    if suffix and tuple(map(bytes.lower, labels[-len(suffix) :])) == suffix:
        zone = labels[-len(suffix) :]
        if len(labels) == len(suffix):
            return _existing_name(query, (), zone)
        answer = _look_up_name(query, labels[: -len(suffix)], directory, domain, zone)
        return answer or _LocalAnswer(dns.NXDOMAIN, (), zone)
    # A bare name is its own zone, so a negative answer about it says nothing about other names.
    return _look_up_name(query, labels, directory, domain, None)


def _look_up_name(
    query: dns.Query, labels: Labels, directory: NameDirectory, domain: str, zone: Labels | None
) -> _LocalAnswer | None:
    """Return the answer for a name without our domain, or None if it is unknown. `zone` is None for a bare name."""
    if (name := _dotted_name(labels)) is None:
        return None
    if (addresses := directory.addresses(name)) is not None:
        return _existing_name(query, _address_records(addresses), zone or labels)
    if (listed := listed_name(name)) is not None and directory.addresses(listed) is not None:
        owner = labels[-(listed.count(".") + 1) :]
        return _look_up_instances(query, name.split(".")[: -len(owner) - 1], listed, directory, domain, zone or owner)
    # An SRV name begins with one or two labels, `_tcp` or `_http._tcp`, before the program's name.
    prefix_size = _service_prefix_size(labels) if "_" in name else 0
    base = name.split(".", prefix_size)[-1]
    if prefix_size and (addresses := directory.addresses(base)) is not None:
        prefix, owner = labels[:prefix_size], labels[prefix_size:]
        return _look_up_service(query, prefix, base, addresses, directory, domain, zone or owner)
    if isinstance(directory, WithAliases) and (listed or base) in directory.links:
        return _LocalAnswer(dns.NXDOMAIN, (), zone or labels)  # upstream may have an unrelated such name
    # A name that is only a parent of others, as `prod` is of `db.prod`, is unknown too. It does exist (RFC 8020, 2),
    # but musl ends its search at a name without data, and would miss the host's `prod`. An intermediate resolver that
    # concludes that `db.prod` is missing as well does so only for TTL seconds.
    return None


def _service_prefix_size(labels: Labels) -> int:
    return next((size for size in (1, 2) if size < len(labels) and labels[size - 1].lower() in _PROTOCOLS), 0)


def _look_up_service(
    query: dns.Query,
    prefix: Labels,
    name: str,
    addresses: list[str],
    directory: NameDirectory,
    domain: str,
    zone: Labels,
) -> _LocalAnswer:
    """Answer for `prefix` before a known name (RFC 2782): `_tcp` alone, or preceded by a port or a service name."""
    if len(prefix) == 1:
        return _existing_name(query, (), zone)
    service, protocol = prefix[0].decode("ascii").lower(), _PROTOCOLS[prefix[1].lower()]
    port = ports.port_of(service)
    if port is None or not directory.serves(name, protocol, port):
        return _LocalAnswer(dns.NXDOMAIN, (), zone)
    # One virtual IP stands for all instances. The instance is chosen at connect().
    return _service_answer(query, port, {name: addresses}, domain, zone)


def _look_up_instances(
    query: dns.Query, prefix: Sequence[str], name: str, directory: NameDirectory, domain: str, zone: Labels
) -> _LocalAnswer:
    """Answer for the labels `prefix` before `instances.NAME`."""
    match prefix:
        case []:
            return _existing_name(query, _address_records(list(directory.instances(name, None).values())), zone)
        case ["_tcp" | "_udp"]:
            return _existing_name(query, (), zone)
        case [label]:
            for target, address in directory.instances(name, None).items():
                if target.startswith(f"{label}.{LIST_LABEL}."):
                    return _existing_name(query, _address_records([address]), zone)
        case [service, protocol] if port := ports.port_of(service):
            instances = directory.instances(name, (_PROTOCOLS[protocol.encode()], port))
            targets = {target: [address] for target, address in instances.items()}
            return _service_answer(query, port, targets, domain, zone)
    return _LocalAnswer(dns.NXDOMAIN, (), zone)


def _service_answer(
    query: dns.Query, port: int, targets: Mapping[str, Sequence[str]], domain: str, zone: Labels
) -> _LocalAnswer:
    """Return an SRV record for each of the `targets`, which are names with their addresses."""
    qualified = dict(zip(_qualified(list(targets), domain), targets.values(), strict=True))
    answer = _existing_name(query, [(dns.SRV, (port, target)) for target in qualified], zone)
    additional = [(target, address) for target, addresses in qualified.items() for address in addresses]
    return replace(answer, additional=additional) if answer.records else answer


def _address_records(texts: Sequence[str]) -> list[tuple[int, Any]]:
    return [(dns.AAAA if ":" in text else dns.A, text) for text in texts]


def _existing_name(query: dns.Query, records: Sequence[tuple[int, Any]], zone: Labels) -> _LocalAnswer:
    """Return the answer for a name that exists and has these records."""
    if len(query.labels) == len(zone) and (query.qtype != dns.ANY or not records):
        records = [*records, (dns.SOA, None), (dns.NS, None)]  # as RFC 6303, 3 specifies for locally served zones
    return _LocalAnswer(dns.NOERROR, [r for r in records if query.qtype in (r[0], dns.ANY)], zone)


def _look_up_reverse(query: dns.Query, directory: NameDirectory, domain: str, virtual: Network) -> _LocalAnswer | None:
    address = _reverse_address(query.labels)
    names: list[str] = []
    if address is not None:
        names = ["localhost"] if address.is_loopback else _qualified(directory.names(str(address)), domain)
    depth = _reverse_zone_depth(query.labels, virtual)
    if not names and depth is None:
        return None
    zone = query.labels if depth is None else query.labels[-depth:]
    # A partial address is a parent of complete ones, and therefore exists.
    is_short = len(query.labels) < (6 if virtual.version == 4 else 34)  # 4 octets or 32 nibbles, and two more labels
    is_partial = is_short and _are_address_labels(query.labels[:-2], virtual.version)
    if not names and not is_partial:
        return _LocalAnswer(dns.NXDOMAIN, (), zone)
    return _existing_name(query, [(dns.PTR, name) for name in names], zone)


def _reverse_zone_depth(labels: Labels, virtual: Network) -> int | None:
    """Return the number of labels in the virtual range's reverse zone that contains this name, or None if none does.

    A zone begins at the first label boundary below which all addresses are inside the range.
    """
    v4 = virtual.version == 4
    bits = 8 if v4 else 4  # of an address in each label
    prefix_labels = math.ceil(virtual.prefixlen / bits)
    depth = prefix_labels + 2
    if [label.lower() for label in labels[-2:]] != [b"in-addr" if v4 else b"ip6", b"arpa"] or len(labels) < depth:
        return None
    prefix = labels[-depth:-2]
    if not _are_address_labels(prefix, virtual.version):
        return None
    number = 0
    for label in reversed(prefix):
        number = number << bits | int(label, 10 if v4 else 16)
    first = (number << (virtual.max_prefixlen - prefix_labels * bits)).to_bytes(virtual.max_prefixlen // 8, "big")
    return depth if ipaddress.ip_address(first) in virtual else None


def _are_address_labels(labels: Labels, version: int) -> bool:
    """Return whether the labels are the decimal octets (IPv4) or hex nibbles (IPv6) of a reverse name."""
    if version == 4:
        return all(label.isdigit() and len(label) <= 3 and int(label) <= 255 for label in labels)
    return all(len(label) == 1 and label.lower() in b"0123456789abcdef" for label in labels)


def _qualified(names: list[str], domain: str) -> list[str]:
    return [f"{name}.{domain}" if domain else name for name in names]


def _reverse_address(labels: Labels) -> Address | None:
    """Return the address of a complete reverse name (RFC 1035, 3.5; RFC 3596, 2.5), or None if it is not one."""
    lower = [label.lower() for label in labels]
    with suppress(ValueError):
        if lower[-2:] == [b"in-addr", b"arpa"] and len(lower) == 6:
            return ipaddress.IPv4Address(b".".join(reversed(lower[:4])).decode("ascii"))
        if lower[-2:] == [b"ip6", b"arpa"] and [len(label) for label in lower[:-2]] == [1] * 32:
            return ipaddress.IPv6Address(bytes.fromhex(b"".join(reversed(lower[:-2])).decode("ascii")))
    return None


def _build(query: dns.Query, answer: _LocalAnswer, over_tcp: bool) -> bytes:
    """Encode the response, truncated if it exceeds the size that the client accepts."""
    flags = dns.QR | dns.RA | (query.flags & (dns.RD | dns.CD)) | (answer.rcode & 15)
    zone, apex = answer.zone, b"\0"  # `apex` is the zone's encoded name
    if zone is not None:
        flags |= dns.AA
        # Each of our zones is a suffix of the question's name, so a pointer encodes it (RFC 1035, 4.1.4).
        before_zone = query.labels[: len(query.labels) - len(zone)]
        apex = dns.pointer(dns.HEADER.size + sum(1 + len(label) for label in before_zone))
    question = dns.name(query.labels) + query.qtype.to_bytes(2, "big") + query.qclass.to_bytes(2, "big")
    owner = dns.pointer(dns.HEADER.size)
    limit = dns.MAX_SIZE if over_tcp else query._replace(max_size=_MAX_UDP_SIZE).size
    records = answer.records[: limit // 16 + 1]  # a record takes at least 16 bytes
    answers = [dns.record(owner, kind, TTL, _record_data(kind, value, apex)) for kind, value in records]
    authority = [] if answers or zone is None else [dns.record(apex, dns.SOA, TTL, _record_data(dns.SOA, None, apex))]
    additional = [
        dns.record(_encode_name(target), kind, TTL, _record_data(kind, text, apex))
        for target, address in answer.additional
        for kind, text in _address_records([address])
    ]
    opt = [] if query.edns is None else [dns.opt(query.edns.dnssec_ok, answer.rcode)]

    def message(*sections: Sequence[bytes]) -> bytes:
        header = dns.HEADER.pack(query.id, flags, 1, *map(len, sections))
        return b"".join([header, question, *chain(*sections)])

    # Additional records may be omitted without setting TC (RFC 2181, 9).
    for extra in ([*additional, *opt], opt):
        response = message(answers, authority, extra)
        if len(response) <= limit:
            return response
    return dns.truncated(response, limit)


def _encode_name(text: str) -> bytes:
    return dns.name([label.encode("ascii") for label in text.split(".")])


def _record_data(kind: int, value: Any, apex: bytes) -> bytes:
    """Encode a record's data. `apex` is the zone's encoded name."""
    if kind == dns.PTR:
        return _encode_name(value)
    if kind == dns.SOA:
        # The last field is the TTL of negative answers (RFC 2308, 4).
        return apex + b"\x0ahostmaster" + apex + struct.pack("!5I", 1, 60, 60, 60, TTL)
    if kind == dns.NS:
        return apex
    if kind == dns.SRV:
        port, target = value
        return struct.pack("!3H", 0, 0, port) + _encode_name(target)
    return ipaddress.ip_address(value).packed
