"""A program's identity (name, virtual IP, tags and user), and the validation of names, addresses and tags."""

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from appswitch.model.address import MAPPED, is_any, is_link_local6, is_loopback, is_multicast, is_v4, pack, unpack
from appswitch.model.apps import app_tags

DOMAIN = "appswitch"
#: The unique local prefix (RFC 4193) under which a program with an IPv4 virtual IP appears to IPv6 peers.
ULA = b"\xfdappswitch\0\0"


def vip_behind(address: bytes) -> bytes:
    """Return the virtual IP that `address` stands for: the embedded IPv4 address under ULA, or else itself."""
    return MAPPED + address[len(ULA) :] if address.startswith(ULA) else address


_LABEL = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)")
_TAG = re.compile(r"[A-Za-z0-9_.-]{1,63}=[^\s,=]{1,255}")
#: The maximum length of a name, and of a text that an error message quotes.
_MAX_NAME_LENGTH, _MAX_QUOTED = 200, 80
Tags = tuple[tuple[str, str], ...]
#: The maximum size in bytes of a program's tags, as "key=value,key=value". They are sent with its connections.
MAX_TAGS_SIZE = 1024
MAX_TAG_COUNT = 64


class Refusal(Exception):
    """Raised when a request is invalid or not permitted. The message tells the user why, and what to do."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a program. The field names are sent as JSON keys.

    `vip` has 16 bytes. `named` is False for a client that has only a link-local address. `derived` is True if the
    address was derived from the name.
    """

    name: str | None
    vip: bytes
    tags: Tags
    uid: int
    named: bool = True
    derived: bool = False

    @property
    def source4(self) -> bytes:
        """The address under which IPv4 peers see this program."""
        return self.vip if is_v4(self.vip) else link_local(self.vip)

    @property
    def source6(self) -> bytes:
        """The address under which IPv6 peers see this program: its own, or its IPv4 address under the ULA prefix."""
        return self.vip if not is_v4(self.vip) else ULA + self.vip[12:]

    def source_for(self, peer: bytes) -> bytes:
        return self.source4 if is_v4(peer) else self.source6

    @property
    def name_or_address(self) -> str:
        return self.name or unpack(self.vip)

    @property
    def part(self) -> str | None:
        return app_tags.part_of(self.name, self.tags)

    @property
    def label(self) -> str:
        """The name in listings and messages. It is not a DNS name: that of an application's part is like `shop/api`."""
        return app_tags.label(self.name, self.tags) or unpack(self.vip)


@dataclass(frozen=True, slots=True)
class Claim:
    """A running program's claim to a name and a virtual IP, which other programs must respect.

    `derived` is True if the address was derived from the name, and `open` if any user may join the name. `stamp` orders
    the claims of all hosts (`virtual_ip.settle`). `host` is the member name of its host, or "" for this one.
    A `private` claim applies only to the programs of its own user (`private_claims.py`).
    """

    name: str | None
    vip: bytes
    uid: int
    derived: bool = False
    open: bool = False
    stamp: int = 0
    host: str = ""
    private: bool = False

    def fields(self) -> list[object]:
        """Return what is stored and sent of it, besides its address and host. Few claims need the last field."""
        return [self.name, self.uid, self.derived, self.open, self.stamp, *([True] if self.private else [])]


def check_name(name: str) -> str:
    """Return a name in lower case, without `.appswitch`. Raises Refusal if reserved or not RFC 1123 (`_` is fine)."""
    normalized = name.lower().rstrip(".")
    normalized = normalized.removesuffix("." + DOMAIN)
    if len(normalized) > _MAX_NAME_LENGTH or not all(_LABEL.fullmatch(part) for part in normalized.split(".")):
        raise Refusal(
            f"{quoted(name)} cannot be a name: use letters, digits and, between them, '-' or '_', in parts of "
            f"at most 63 joined by dots, {_MAX_NAME_LENGTH} characters in all"
        )
    if normalized == "localhost" or normalized.endswith(".localhost") or normalized == DOMAIN:
        raise Refusal(f"{name!r} cannot be a name: it is reserved (RFC 6761); choose another")
    if re.fullmatch(r"[0-9.]+", normalized):
        raise Refusal(f"{name!r} cannot be a name: it reads as an address; give it as --ip")
    return normalized


def quoted(text: str) -> str:
    return repr(text if len(text) <= _MAX_QUOTED else text[:_MAX_QUOTED] + "…")


def check_address(text: str) -> bytes:
    """Return the packed form of a virtual IP. Raises Refusal if the address cannot be one."""
    try:
        address = pack(text)
    except ValueError:
        raise Refusal(
            f"{quoted(text)} is not an IPv4 or IPv6 address; give --ip as 10.1.2.3 or 2001:db8::1, "
            "without port, prefix or interface"
        ) from None
    if is_any(address) or is_loopback(address) or is_multicast(address):
        raise Refusal(f"{text} cannot be a virtual IP: it is a loopback, multicast or wildcard address; choose another")
    if is_link_local6(address):
        raise Refusal(f"{text} cannot be a virtual IP: link-local IPv6 addresses need an interface; choose another")
    if address.startswith(ULA):
        raise Refusal(f"{text} cannot be a virtual IP: it stands for {unpack(vip_behind(address))}; give that as --ip")
    return address


def check_tags(texts: Iterable[str]) -> Tags:
    """Parse `key=value` strings into sorted pairs. A key may have several values. Raises Refusal if invalid."""
    texts = list(texts)
    for text in texts:
        if not (_TAG.fullmatch(text) and text.isprintable()):
            hint = "; for several values give --tag several times" if "," in text else ""
            raise Refusal(f"{quoted(text)} is not a tag: write key=value, such as --tag group=1{hint}")
    pairs = {tuple(text.split("=", 1)) for text in texts}
    if len(",".join("=".join(pair) for pair in pairs).encode()) > MAX_TAGS_SIZE:
        raise Refusal(
            f"the tags are longer than {MAX_TAGS_SIZE} bytes together; they travel with connections: use fewer"
        )
    return tuple(sorted((key, value) for key, value in pairs))


def changed_tags(tags: Tags, edits: Sequence[str]) -> Tags:
    """Apply edits: `key=value` replaces the key's values, and `key-` removes them. Raises Refusal if invalid."""
    removals = {edit for edit in edits if "=" not in edit and edit.endswith("-")}
    try:
        added = check_tags(edit for edit in edits if edit not in removals)
    except Refusal as refusal:
        raise Refusal(str(refusal).replace("give --tag", "give the key").replace("--tag ", "")) from None
    keys = {edit[:-1] for edit in removals} | {key for key, _ in added}
    new = [*added, *(pair for pair in tags if pair[0] not in keys)]
    if len(new) > MAX_TAG_COUNT:
        raise Refusal(f"{len(new)} tags are too many: a program has at most {MAX_TAG_COUNT}")
    return check_tags(map("=".join, new))


def link_local(seed: bytes) -> bytes:
    """Derive an address in 169.254.1.0 - 169.254.254.255 (RFC 3927, 2.1) from a seed."""
    number = int.from_bytes(hashlib.sha256(seed).digest()[:4], "big") % (254 * 256)
    return MAPPED + bytes((169, 254, 1 + number // 256, number % 256))
