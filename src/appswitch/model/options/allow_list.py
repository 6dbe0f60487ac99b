"""The outbound allow list of a program (`--egress-allow`): its entries, their normalized form, and a matcher.

An entry is a pattern of `model.domains`, an address or a range, with optional ports: `git.example.com:22,443`.
"""

import ipaddress
import re
from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import NamedTuple

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.model import domains
from appswitch.model.address import is_v4, pack
from appswitch.util.text.number import span, whole

#: The entry that allows nothing. It is also the normalized form of a list without entries.
NONE = "none"
#: The size is that of the normalized list. It must fit into a request of the control socket.
MAX_ENTRIES, MAX_SIZE = 20_000, 900 << 10
MAX_PORTS = 64
_MAX_ENTRY_LENGTH = 1024
_SCHEME_PORTS = {"http": 80, "https": 443, "ws": 80, "wss": 443, "ssh": 22, "git": 9418, "postgresql": 5432}
#: These patterns are compiled when they are used, because the start of a program needs neither.
_URL = r"(?i)(?:([a-z][a-z0-9+.-]*)://)?(?:[^/@]*@)?(\[[^\]]*\]|[^/:?#@]+)(?::(\d+)(?![^/?#]))?([:/?#].*)?"
_LINK_LOCAL_ENTRY = r"(?:^| )(169\.254\.\d+\.\d+)(?=[ :]|$)"
_FORMS = "write a name, *.name, an address or a range, with optional ports, as in example.com:22,443"

#: Sorted (first, last) pairs. Empty means all ports.
PortSpans = tuple[tuple[int, int], ...]
#: An entry names the port of DNS only by this span, so `merge` never joins it with a wider one.
_DNS_SPAN = (DNS_PORT, DNS_PORT)
_ALL_PORTS_AND_DNS = ((1, DNS_PORT - 1), _DNS_SPAN, (DNS_PORT + 1, 65535))


class AllowEntry(NamedTuple):
    """One entry. `target` is a normalized pattern, address or range. As a string, `parse_entry` accepts it."""

    target: str
    ports: PortSpans = ()

    @property
    def is_network(self) -> bool:
        return is_network(self.target)

    def __str__(self) -> str:
        if not self.ports:
            return self.target
        ports = ",".join(str(first) if first == last else f"{first}-{last}" for first, last in self.ports)
        return f"[{self.target}]:{ports}" if ":" in self.target else f"{self.target}:{ports}"


class NameMatch(IntEnum):
    """How an allow list matches a name. Only `NONE` is false."""

    NONE, WILDCARD, EXACT = range(3)


class AllowList:
    """Matches names and addresses, at a cost that does not depend on the number of entries.

    `text` must be a result of `normalize`. Names must be in lower case, without a trailing dot.
    With `guards_dns`, only an entry that names port 53 includes it, because a DNS server passes on any query.
    """

    def __init__(self, text: str, *, guards_dns: bool = False) -> None:
        self._includes = _includes_guarding_dns if guards_dns else _includes
        self._patterns: dict[str, PortSpans] = {}
        #: By whether it is IPv4, then by the number of host bits, then by the remaining bits.
        self._networks: dict[bool, dict[int, dict[int, PortSpans]]] = {True: {}, False: {}}
        parsed_ports: dict[str | None, PortSpans] = {None: ()}
        for word in text.split() if text != NONE else ():
            target, ports_text = split_ports(word)
            if (ports := parsed_ports.get(ports_text)) is None:
                ports = parsed_ports[ports_text] = parse_ports(ports_text or "")
            if is_network(target):
                first, _, length = target.partition("/")
                address = pack(first)
                host_bits = (32 if is_v4(address) else 128) - int(length) if length else 0
                self._networks[is_v4(address)].setdefault(host_bits, {})[int.from_bytes(address) >> host_bits] = ports
            else:
                self._patterns[target.removesuffix(".")] = ports

    def match_name(self, name: str, port: int | None = None) -> NameMatch:
        """Return the best match among the entries that include `port`, or among all entries if that is None."""
        if not name.startswith(domains.WILDCARD) and self._includes(self._patterns.get(name), port):
            return NameMatch.EXACT
        if any(self._includes(self._patterns.get(pattern), port) for pattern in domains.wildcards(name)):
            return NameMatch.WILDCARD
        return NameMatch.NONE

    def ports_of(self, name: str) -> list[int]:
        """Return the first port of each range that is listed for a name."""
        lists = (self._patterns.get(pattern, ()) for pattern in (name, *domains.wildcards(name)))
        return sorted({first for ports in lists for first, _ in ports})

    def has_address(self, address: bytes, port: int | None = None) -> bool:
        """Return whether an address or range includes this address and `port`. A range covers only its own family."""
        number, networks = int.from_bytes(address), self._networks[is_v4(address)]
        return any(self._includes(ranges.get(number >> host_bits), port) for host_bits, ranges in networks.items())

    def prefix_length(self, address: bytes, port: int | None = None) -> int | None:
        """Return the prefix length of the narrowest entry that includes this address and `port`, or None."""
        number, networks = int.from_bytes(address), self._networks[is_v4(address)]
        matching = [bits for bits, ranges in networks.items() if self._includes(ranges.get(number >> bits), port)]
        return (32 if is_v4(address) else 128) - min(matching) if matching else None


def _includes(ports: PortSpans | None, port: int | None) -> bool:
    return ports is not None and (port is None or not ports or any(first <= port <= last for first, last in ports))


def _includes_guarding_dns(ports: PortSpans | None, port: int | None) -> bool:
    if port == DNS_PORT:
        return ports is not None and _DNS_SPAN in ports
    return _includes(ports, port) or ports == _ALL_PORTS_AND_DNS  # the latter includes a ping, whose port is 0


def normalize(texts: Iterable[str]) -> str:
    """Return a list in the form that is stored: one entry for each target, with spaces between them, or `NONE`.

    Each text has one or more entries. Raises ValueError with a message that follows the option's name.
    """
    words = [word for text in texts for word in split_entries(text) or [""]]
    if len(words) > MAX_ENTRIES:
        raise ValueError(f"takes at most {MAX_ENTRIES:,} entries, not {len(words):,}: combine some with *.name")
    return format_list(merge(parse_entry(word) for word in words if word.lower() != NONE))


def format_list(entries: Sequence[AllowEntry]) -> str:
    """Return the stored form of entries with distinct targets. Raises ValueError as `normalize` does."""
    if len(entries) > MAX_ENTRIES:
        raise ValueError(f"takes at most {MAX_ENTRIES:,} entries: combine some with *.name")
    if crowded := next((entry for entry in entries if len(entry.ports) > MAX_PORTS), None):
        raise ValueError(f"takes at most {MAX_PORTS} ports for {crowded.target}: write ranges, such as 8000-8100")
    result = " ".join(map(str, entries))
    if len(result) > MAX_SIZE:
        raise ValueError(f"takes at most {MAX_SIZE >> 10} KiB of entries: combine some with *.name")
    return result or NONE


def split_entries(text: str) -> list[str]:
    """Split a text at white space, except within a list of ports such as `:22, 443`."""
    return re.sub(r"(?<=\d,)[ \t]+(?=[\d,-]+(?:\s|$))", "", text).split()


def entries_of(text: str) -> list[str]:
    """Return the entries of a result of `normalize`."""
    return [] if text == NONE else text.split()


def link_local_entries(text: str) -> list[bytes]:
    """Return the single IPv4 link-local addresses in a result of `normalize`."""
    if "169.254." not in text:  # the usual case must be quick, because a list may be long
        return []
    return [pack(address) for address in re.findall(_LINK_LOCAL_ENTRY, text)]


def merge(entries: Iterable[AllowEntry]) -> list[AllowEntry]:
    """Combine the ports of entries with the same target. Targets keep their order."""
    ports: dict[str, list[PortSpans]] = {}
    for entry in entries:
        ports.setdefault(entry.target, []).append(entry.ports)
    return [AllowEntry(target, _merge_ports(lists)) for target, lists in ports.items()]


def _merge_ports(lists: Sequence[PortSpans]) -> PortSpans:
    named = [pair for spans in lists for pair in spans]
    if all(lists):
        return _union(named)
    return _ALL_PORTS_AND_DNS if _DNS_SPAN in named else ()


def parse_entry(text: str) -> AllowEntry:
    """Parse one entry. Raises ValueError with a message that follows the option's name."""
    try:
        return _parse_entry(text)
    except ValueError as error:
        raise ValueError(f"cannot take {text[:80]!r}: {_suggest_form(text) or error}") from None


def _parse_entry(text: str) -> AllowEntry:
    if not text or len(text) > _MAX_ENTRY_LENGTH:
        raise ValueError(f"{_FORMS}, or {NONE}")
    if text.startswith("@"):
        raise ValueError("a file can be named only on the command line and in app.toml: list its entries instead")
    target, ports = split_ports(text)
    if target == "*":
        raise ValueError("to allow everything, leave the list out; to learn what is needed, use --egress-audit")
    if "," in target or (ports and re.search(r",[^,]*[.:]", ports)):
        raise ValueError("commas separate only ports: separate entries by spaces, within quotes in a shell")
    target = normalize_network(target) if is_network(target) else domains.normalize(target)
    if target == "localhost" or target.endswith(".localhost") or target == "::1" or _is_loopback4(target):
        raise ValueError("localhost is the program's own: to reach a port of the machine's, use --host-port")
    # A host that is called like the keyword keeps its trailing dot.
    return AllowEntry(f"{NONE}." if target == NONE else target, () if ports is None else parse_ports(ports))


def _is_loopback4(target: str) -> bool:
    return target.startswith("127.") and is_network(target)


def split_ports(text: str) -> tuple[str, str | None]:
    """Split an entry into its target and its ports, if it has any."""
    if match := text.startswith("[") and re.fullmatch(r"\[([^\]]*:[^\]]*)\](/\d+)?(?::(.*))?", text):
        return match[1] + (match[2] or ""), match[3]
    if text.count(":") > 1 and re.match(r"[0-9a-fA-F]{0,4}:[0-9a-fA-F]{0,4}:", text):  # IPv6 without brackets
        address, slash, rest = text.partition("/")
        length, colon, ports = rest.partition(":")
        return address + slash + length, ports if colon else None
    target, colon, ports = text.partition(":")
    return target, ports if colon else None


def is_network(target: str) -> bool:
    return ":" in target or (target[-1:].isdecimal() and re.fullmatch(r"[\d.]+(/[\d.]+)?", target) is not None)


def normalize_network(text: str) -> str:
    try:
        interface = ipaddress.ip_interface("" if "%" in text else text)
    except ValueError:
        raise ValueError(
            "it is not an address or a range: write 192.0.2.1, 192.0.2.0/24:443, 2001:db8::/32 or [2001:db8::1]:443"
        ) from None
    network = interface.network
    if interface.ip != network.network_address:
        raise ValueError(f"write {network} for the whole range, or {interface.ip} for one address")
    if isinstance(network, ipaddress.IPv6Network) and (mapped := network.network_address.ipv4_mapped) is not None:
        network = ipaddress.IPv4Network((mapped, network.prefixlen - 96))
    return str(network.network_address if network.num_addresses == 1 else network)


def parse_ports(text: str) -> PortSpans:
    words, spans = text.split(","), []
    for word in words:
        port = whole(word, 1, 65535)
        if (pair := span(word, 1, 65535) if port is None else (port, port)) is None:
            raise ValueError("ports are from 1 to 65535, for both TCP and UDP, as in :443, :22,443 or :8000-8100")
        spans.append(pair)
    return _union(spans)


def _union(spans: Sequence[tuple[int, int]]) -> PortSpans:
    """Sort ranges of ports, and join those that overlap. Port 53 stays apart if it is given alone."""
    if _DNS_SPAN in spans:
        below = [(first, min(last, DNS_PORT - 1)) for first, last in spans if first < DNS_PORT]
        above = [(max(first, DNS_PORT + 1), last) for first, last in spans if last > DNS_PORT]
        spans = [*below, _DNS_SPAN, *above]
    result: list[tuple[int, int]] = []
    for first, last in sorted(spans):
        if result and first <= result[-1][1]:
            result[-1] = result[-1][0], max(last, result[-1][1])
        else:
            result.append((first, last))
    return tuple(result)


def from_url(text: str) -> AllowEntry | None:
    """Return the entry for a URL, or for git's USER@HOST:PATH. Return None for any other text."""
    if text.startswith("@") or (match := re.fullmatch(_URL, text[:_MAX_ENTRY_LENGTH])) is None:
        return None
    scheme, host, port, rest = (match[1] or "").lower().rpartition("+")[2], match[2], match[3], match[4] or ""
    if not scheme and "@" not in text and (not rest.startswith("/") or port or is_network(host)):
        return None
    port = port or _SCHEME_PORTS.get("ssh" if not scheme and rest.startswith(":") else scheme)
    try:
        return _parse_entry(f"{host}:{port}" if port else host)
    except ValueError:
        return None


def _suggest_form(text: str) -> str | None:
    entry = from_url(text)
    return None if entry is None else f"give only the host and its ports, not a URL: write {entry}"
