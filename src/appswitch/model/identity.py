"""Who a program is: a name, a virtual address, tags, an owner.

Pure: the live identities come in as values, the answer goes out as a value or as a `Refusal`.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from appswitch.model import app_tags
from appswitch.model.address import MAPPED, is_any, is_loopback, is_multicast, is_v4, pack, unpack

DOMAIN = "appswitch"
#: Unique local prefix (RFC 4193) under which IPv4-only identities show themselves to IPv6 peers.
ULA = b"\xfdappswitch\0\0"


def behind(address: bytes) -> bytes:
    """The virtual IP that an address stands for: itself, unless an IPv4 one is shown to IPv6 peers by it."""
    return MAPPED + address[len(ULA) :] if address.startswith(ULA) else address


_LABEL = re.compile(r"(?!-)[a-z0-9_-]{1,63}(?<!-)")
_TAG = re.compile(r"[A-Za-z0-9_.-]{1,63}=[^\s,=]{1,255}")
#: Characters of a name, and those of a text that is shown because it is wrong.
_NAME_MOST, _SHOWN = 200, 80
Tags = tuple[tuple[str, str], ...]
#: Bytes that a program's tags may have together, as "key=value,key=value": they travel with its connections.
TAGS_MOST = 1024
TAG_COUNT_MOST = 64


class Refusal(Exception):
    """An identity that cannot be had; the text says why and what to do."""


@dataclass(frozen=True, slots=True)
class Identity:
    """What a program is called and reached by.

    `vip` is 16 bytes; `named` is False for link-local clients; `derived`: the address was made of the name.
    """

    name: str | None
    vip: bytes
    tags: Tags
    uid: int
    named: bool = True
    derived: bool = False

    @property
    def source4(self) -> bytes:
        """The IPv4 address this identity shows to IPv4 peers."""
        return self.vip if is_v4(self.vip) else link_local(self.vip)

    @property
    def source6(self) -> bytes:
        """The IPv6 address this identity shows to IPv6 peers: its own, or a ULA (RFC 4193) made of its IPv4 one."""
        return self.vip if not is_v4(self.vip) else ULA + self.vip[12:]

    def source_for(self, peer: bytes) -> bytes:
        return self.source4 if is_v4(peer) else self.source6

    @property
    def name_or_address(self) -> str:
        """What clients connect to."""
        return self.name or unpack(self.vip)

    @property
    def part(self) -> str | None:
        return app_tags.part_of(self.name, self.tags)

    @property
    def label(self) -> str:
        """What listings and messages call it. It is not a DNS name: a part's is `shop/api`."""
        return app_tags.label(self.name, self.tags) or unpack(self.vip)


@dataclass(frozen=True, slots=True)
class Claim:
    """A live identity, as far as others must respect it.

    `derived`: the address was made of the name; `open`: everybody may join the name. `stamp` orders the claims of
    all hosts (model.claims); `host` is the member name of the host where it lives, "" for this one.
    """

    name: str | None
    vip: bytes
    uid: int
    derived: bool = False
    open: bool = False
    stamp: int = 0
    host: str = ""


def check_name(name: str) -> str:
    """A name in its stored form: lower case, DNS labels (RFC 1123, underscore allowed), no `.appswitch`."""
    low = name.lower().rstrip(".")
    low = low.removesuffix("." + DOMAIN)
    if len(low) > _NAME_MOST or not all(_LABEL.fullmatch(part) for part in low.split(".")):
        raise Refusal(
            f"{quoted(name)} cannot be a name: use letters, digits and, between them, '-' or '_', in parts of "
            f"at most 63 joined by dots, {_NAME_MOST} characters in all"
        )
    if low == "localhost" or low.endswith(".localhost") or low == DOMAIN:
        raise Refusal(f"{name!r} cannot be a name: it is reserved (RFC 6761); choose another")
    if re.fullmatch(r"[0-9.]+", low):
        raise Refusal(f"{name!r} cannot be a name: it reads as an address; give it as --ip")
    return low


def quoted(text: str) -> str:
    return repr(text if len(text) <= _SHOWN else text[:_SHOWN] + "…")


def check_address(text: str) -> bytes:
    try:
        address = pack(text)
    except ValueError:
        raise Refusal(
            f"{quoted(text)} is not an IPv4 or IPv6 address; give --ip as 10.1.2.3 or 2001:db8::1, "
            "without port, prefix or interface"
        ) from None
    if is_any(address) or is_loopback(address) or is_multicast(address):
        raise Refusal(f"{text} cannot be a virtual IP: it is a loopback, multicast or wildcard address; choose another")
    if address[0] == 0xFE and address[1] & 0xC0 == 0x80:
        raise Refusal(f"{text} cannot be a virtual IP: link-local IPv6 addresses need an interface; choose another")
    if address.startswith(ULA):
        raise Refusal(f"{text} cannot be a virtual IP: it stands for {unpack(behind(address))}; give that as --ip")
    return address


def check_tags(texts: Iterable[str]) -> Tags:
    """`k=v` texts as sorted pairs; the same key may carry several values."""
    texts = list(texts)
    for text in texts:
        if not (_TAG.fullmatch(text) and text.isprintable()):
            several = "; for several values give --tag several times" if "," in text else ""
            raise Refusal(f"{quoted(text)} is not a tag: write key=value, such as --tag group=1{several}")
    pairs = {tuple(text.split("=", 1)) for text in texts}
    if len(",".join("=".join(pair) for pair in pairs).encode()) > TAGS_MOST:
        raise Refusal(f"the tags are longer than {TAGS_MOST} bytes together; they travel with connections: use fewer")
    return tuple(sorted((key, value) for key, value in pairs))


def changed_tags(tags: Tags, words: Sequence[str]) -> Tags:
    """`key=value` replaces the values that the key had; `key-` removes them."""
    removals = {word for word in words if "=" not in word and word.endswith("-")}
    try:
        added = check_tags(word for word in words if word not in removals)
    except Refusal as refusal:
        raise Refusal(str(refusal).replace("give --tag", "give the key").replace("--tag ", "")) from None
    keys = {word[:-1] for word in removals} | {key for key, _ in added}
    new = [*added, *(pair for pair in tags if pair[0] not in keys)]
    if len(new) > TAG_COUNT_MOST:
        raise Refusal(f"{len(new)} tags are too many: a program has at most {TAG_COUNT_MOST}")
    return check_tags(map("=".join, new))


def link_local(seed: bytes) -> bytes:
    """An address of 169.254.1.0 - 169.254.254.255 (RFC 3927, 2.1) made of a seed."""
    number = int.from_bytes(hashlib.sha256(seed).digest()[:4], "big") % (254 * 256)
    return MAPPED + bytes((169, 254, 1 + number // 256, number % 256))
