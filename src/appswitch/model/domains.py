"""Normalizes outside DNS names, and the patterns that allow lists and policies select them with.

A *pattern* is a name, or `*.NAME`, which matches every name below NAME at any depth, but not NAME itself. Normalized
names are lower-case ASCII (A-labels) without a trailing dot.
"""

import re
from collections.abc import Iterator

lazy import idna

from appswitch.model.address import (
    MAPPED,
    is_any,
    is_link_local,
    is_link_local6,
    is_loopback,
    is_multicast,
    is_v4,
    pack,
)
from appswitch.model.stand_ins import is_stand_in

WILDCARD = "*."
MAX_NAME_LENGTH = 253
#: Underscores are not valid in host names, but occur in SRV records and in some providers' names.
_NAME = re.compile(r"(?:[a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")
#: The first address and the prefix length of each private range: RFC 1918, RFC 6598, RFC 4193, site-local, RFC 8215.
_PRIVATE = [
    (int.from_bytes(pack(first)), length + 96 * ("." in first))
    for first, length in (
        ("10.0.0.0", 8),
        ("172.16.0.0", 12),
        ("192.168.0.0", 16),
        ("100.64.0.0", 10),
        ("fc00::", 7),
        ("fec0::", 10),
        ("64:ff9b:1::", 48),
    )
]
#: The prefixes of IPv6 addresses that lead to the IPv4 address after them: NAT64 (RFC 6052) and 6to4 (RFC 3056).
_TRANSLATED = pack("64:ff9b::")[:12], pack("2002::")[:2]


def normalize(text: str) -> str:
    """Return a pattern in normalized form. Raises ValueError with the reason and a remedy."""
    prefix = WILDCARD if text.startswith((WILDCARD, "*\u3002")) else ""
    name = text[len(prefix) :]
    if "*" in name or "?" in name:
        raise ValueError("a wildcard is * as the whole first label, as in *.example.com")
    name = (name.lower() if name.isascii() else _to_ascii(name)).removesuffix(".")
    if name.startswith(".") and not prefix and _NAME.fullmatch(name[1:]):
        raise ValueError(f"write *{name} for the names below it, and {name[1:]} for the name itself")
    if len(name) > MAX_NAME_LENGTH:
        raise ValueError(f"a name has at most {MAX_NAME_LENGTH} characters")
    if not _NAME.fullmatch(name):
        raise ValueError("a name has labels of 1 to 63 letters, digits, - and _, with dots between them")
    if name.rpartition(".")[2].isdecimal():
        raise ValueError("it is neither a name nor an address: write example.com, 192.0.2.1 or 192.0.2.0/24")
    return prefix + name


def _to_ascii(name: str) -> str:
    """Encode an international name as browsers and curl do. The standard library's codec would turn ß into ss."""

    try:
        labels = idna.uts46_remap(name[: 4 * MAX_NAME_LENGTH], std3_rules=False).split(".")
        return ".".join(label if label.isascii() else idna.alabel(label).decode() for label in labels)
    except ValueError:
        character = next(character for character in name if not character.isascii())
        raise ValueError(
            f"it is not a valid international name (it has U+{ord(character):04X}): retype it, or write its xn-- form"
        ) from None


def is_name(text: str) -> bool:
    """Return whether the text is a normalized name, and so is safe to print into a list or a policy."""
    return len(text) <= MAX_NAME_LENGTH and bool(_NAME.fullmatch(text)) and not text.rpartition(".")[2].isdecimal()


def wildcards(name: str) -> Iterator[str]:
    """Yield the wildcard patterns that match a normalized name, the longest first."""
    dot = name.find(".", 1)
    while dot >= 0:
        yield "*" + name[dot:]
        dot = name.find(".", dot + 1)


def matches(pattern: str, name: str) -> bool:
    """Return whether a normalized pattern matches a normalized name."""
    if pattern.startswith(WILDCARD):
        return len(name) >= len(pattern) and name.endswith(pattern[1:])
    return name == pattern


def may_stand_for(address: bytes, *, exact: bool) -> bool:
    """Return whether allowing a name may allow this address of it. `exact` means that no wildcard was needed.

    The operator of a name's DNS server chooses its addresses, so they must not lead into this host or its network.
    """
    if is_stand_in(address):  # it leads to a proxy, which resolves the name itself
        return True
    for prefix in _TRANSLATED:
        if address.startswith(prefix):
            address = MAPPED + address[len(prefix) : len(prefix) + 4]
    if is_v4(address) and not 0 < address[12] < 240:  # reserved; the tunnel's default range is among these
        return False
    if any(test(address) for test in (is_any, is_loopback, is_link_local, is_link_local6, is_multicast)):
        return False
    number = int.from_bytes(address)
    return exact or not any((number ^ first) >> (128 - length) == 0 for first, length in _PRIVATE)
