"""Reads and copies the nftables rules of the current network namespace, including those of iptables-nft (nft(8)).

This uses netlink, because a host need not have the programs that a container has. Every function needs CAP_NET_ADMIN.
AppSwitch's own table in a program's namespace (`set_own_rules`) is no firewall, so it is neither read nor copied.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from appswitch.linux.network import netlink
from appswitch.linux.network import netlink_frames as frames

NETLINK_NETFILTER = 12
_SUBSYSTEM = 10
_NOTIFICATIONS = 1 << 6
_BATCH_BEGIN, _BATCH_END = 16, 17
#: The message types that create each kind of item. The next two numbers get and delete one.
_TABLE, _CHAIN, _RULE, _SET, _ELEMENTS, _GENERATION, _OBJECT = 0, 3, 6, 9, 12, 15, 18
_GET, _DELETE = 1, 2
_CREATE, _APPEND = frames.REQUEST | 0x400, frames.REQUEST | 0xC00  # NLM_F_CREATE, and also NLM_F_APPEND
_SO_SNDBUFFORCE = 32
_TYPE_MASK = 0x3FFF
#: Attribute numbers, from linux/netfilter/nf_tables.h. The first attribute of every item is its table's name.
_TABLE_NAME, _TABLE_FLAGS, _CHAIN_NAME, _CHAIN_POLICY, _SET_ID, _ELEMENT_LIST = 1, 2, 3, 5, 10, 3
_RULE_CHAIN, _RULE_EXPRESSIONS, _RULE_COMPAT = 2, 4, 5
#: The attributes that a copy keeps. The others are handles and statistics.
_COPIED = {
    _TABLE: (1, 2),
    _CHAIN: (1, 3, 4, 5, 7, 10),
    _OBJECT: (1, 2, 3, 4),
    _SET: (1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 15, 17, 18),
    _ELEMENTS: (1, 2, 3),
    _RULE: (1, 2, 4, 7),
}
_DORMANT, _DROP = 1, bytes(4)
#: A larger rule set is not copied.
_MAX_COPY_SIZE = 8 << 20
_OWN_TABLE = b"appswitch-loopback\0"
_OWN_CHAIN = b"input\0"
_CHAIN_HOOK = 4
_CHAIN_TYPE = 7
_INPUT_HOOK = 1
#: This is after a program's own firewall, and before connection tracking confirms the packet.
_OWN_PRIORITY = 2**31 - 2


class NftItem(NamedTuple):
    """A table, chain, rule, set, list of set elements or stateful object."""

    kind: int
    family: int
    attributes: dict[int, bytes]

    @property
    def table(self) -> tuple[int, bytes]:
        return self.family, self.attributes[_TABLE_NAME]


class BaseChain(NamedTuple):
    """A chain that is attached to a hook. Like all names here, `table` and `name` end with a NUL."""

    family: int
    table: bytes
    name: bytes
    hook: int
    is_nat: bool
    drops_by_default: bool


#: The name of a rule's expression, and its fields by their number.
Expression = tuple[bytes, dict[int, bytes]]


def watch() -> socket.socket:
    """Return a non-blocking socket that becomes readable when the rules change. Raises OSError."""
    sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)
    sock.bind((0, _NOTIFICATIONS))
    return sock


def generation() -> int:
    """Return a number that changes whenever the rules do, or 0 if the kernel lacks nftables."""
    with suppress(OSError):
        for item in _get(_GENERATION, flags=frames.REQUEST):
            return int.from_bytes(item.attributes[1], "big")
    return 0


def has_rules(ignored: Iterable[bytes] = ()) -> bool:
    """Return whether a chain drops by default, or a rule exists that has none of these texts. Raises OSError."""
    if not generation():
        return False
    if any(chain.attributes.get(_CHAIN_POLICY) == _DROP for chain in _get(_CHAIN)):
        return True
    return any(not any(text in field for text in ignored for field in rule.attributes.values()) for rule in _get(_RULE))


def read() -> list[NftItem]:
    """Return all items, in an order in which they can be created. Raises OSError."""
    items = [item for kind in (_TABLE, _CHAIN, _OBJECT, _SET) for item in _get(kind)]
    for each in [item for item in items if item.kind == _SET]:
        # The kernel lists intervals from the highest to the lowest, but needs each one's start before its end.
        for part in reversed(list(_get(_ELEMENTS, each.family, _encode(_only(each.attributes, (1, 2)).items())))):
            if elements := _decode(part.attributes.get(_ELEMENT_LIST, b"")):
                items.append(part._replace(attributes=part.attributes | {_ELEMENT_LIST: _encode(reversed(elements))}))
    return [*items, *_get(_RULE)]


def base_chains() -> list[BaseChain]:
    """Return the chains that are attached to a hook. Raises OSError."""
    return [
        BaseChain(
            *chain.table,
            chain.attributes[_CHAIN_NAME],
            int.from_bytes(dict(_decode(chain.attributes[_CHAIN_HOOK]))[1]),
            chain.attributes.get(_CHAIN_TYPE) == b"nat\0",
            chain.attributes.get(_CHAIN_POLICY) == _DROP,
        )
        for chain in _get(_CHAIN)
        if _CHAIN_HOOK in chain.attributes
    ]


def rules_of(family: int, table: bytes, chain: bytes) -> list[list[Expression]]:
    """Return the expressions of each rule in one chain. Raises OSError."""
    selector = _encode([(_TABLE_NAME, table), (_RULE_CHAIN, chain)])
    return [list(_expressions(rule)) for rule in _get(_RULE, family, selector)]


def elements_of(family: int, table: bytes, name: bytes) -> list[dict[int, bytes]]:
    """Return the attributes of each element of a set or map. Raises OSError."""
    parts = _get(_ELEMENTS, family, _encode([(_TABLE_NAME, table), (2, name)]))
    return [nested(element) for part in parts for _, element in _decode(part.attributes.get(_ELEMENT_LIST, b""))]


def nested(data: bytes) -> dict[int, bytes]:
    """Return the attributes inside an attribute, by their number."""
    return dict(_decode(data))


def replace_copy(items: list[NftItem], prefix: bytes) -> None:
    """Atomically replace the earlier copy with this prefix by one of `items`. Other rules stay. Raises OSError.

    A copied table gets the prefix. But extensions of iptables check their table's name, so there the chains get it.
    """
    old_chains = [chain for chain in _get(_CHAIN) if chain.attributes[_CHAIN_NAME].startswith(prefix)]
    requests = [
        _request(_RULE + _DELETE, chain.family, {1: chain.table[1], _RULE_CHAIN: chain.attributes[_CHAIN_NAME]})
        for chain in old_chains
    ]
    requests += [_request(_CHAIN + _DELETE, each.family, _only(each.attributes, (1, 3))) for each in old_chains]
    old_tables = [table.table for table in _get(_TABLE) if table.table[1].startswith(prefix)]
    requests += [_request(_TABLE + _DELETE, family, {_TABLE_NAME: name}) for family, name in old_tables]
    of_iptables = {item.table for item in items if {b"match\0", b"target\0"} & {name for name, _ in _expressions(item)}}
    for number, item in enumerate(items):
        attributes = _only(item.attributes, _COPIED[item.kind])
        if item.kind == _TABLE:
            attributes[_TABLE_FLAGS] = bytes([0, 0, 0, attributes[_TABLE_FLAGS][3] & _DORMANT])
        elif item.kind == _SET:
            attributes[_SET_ID] = number.to_bytes(4, "big")
        if item.table not in of_iptables:
            attributes[_TABLE_NAME] = prefix + attributes[_TABLE_NAME]
        elif item.kind == _CHAIN:
            attributes[_CHAIN_NAME] = prefix + attributes[_CHAIN_NAME]
        elif item.kind == _RULE:
            attributes |= _iptables_rule(item, prefix)
        requests.append(_request(item.kind, item.family, attributes, _APPEND if item.kind == _RULE else _CREATE))
    if requests:
        _commit(requests)


def set_own_rules(sock: socket.socket, rules: Mapping[int, Iterable[Iterable[bytes]]]) -> None:
    """Atomically replace our rules for incoming packets in the namespace of a netfilter socket. Raises OSError.

    `rules` has those of each address family. A rule consists of results of `expression`.
    """
    chain = {_TABLE_NAME: _OWN_TABLE, _CHAIN_NAME: _OWN_CHAIN, _CHAIN_HOOK: _numbered(_INPUT_HOOK, _OWN_PRIORITY)}
    in_chain = {_TABLE_NAME: _OWN_TABLE, _RULE_CHAIN: _OWN_CHAIN}
    requests = []
    for family, family_rules in rules.items():
        requests.append(_request(_TABLE, family, {_TABLE_NAME: _OWN_TABLE}, _CREATE))
        requests.append(_request(_CHAIN, family, chain, _CREATE))
        requests.append(_request(_RULE + _DELETE, family, in_chain))
        for rule in family_rules:
            requests.append(_request(_RULE, family, in_chain | {_RULE_EXPRESSIONS: b"".join(rule)}, _APPEND))
    _send_batch(sock, requests)


def expression(name: str, *fields: int | bytes) -> bytes:
    """Encode one expression of a rule. `fields` are its attributes, in the order of their numbers."""
    return _numbered(_numbered(name.encode() + b"\0", _numbered(*fields)))


def value(data: bytes) -> bytes:
    """Encode a constant as a field of an expression (NFTA_DATA_VALUE)."""
    return _numbered(data)


def verdict(code: int) -> bytes:
    """Encode a verdict as a field of an expression (NFTA_DATA_VERDICT)."""
    return frames.attribute(2, _numbered(code))


def _numbered(*fields: int | bytes) -> bytes:
    """Encode the attributes 1, 2 and so on."""
    return _encode(enumerate((each.to_bytes(4) if isinstance(each, int) else each for each in fields), 1))


def _iptables_rule(rule: NftItem, prefix: bytes) -> dict[int, bytes]:
    """Return the attributes that differ in a rule's copy: names of chains, and the protocol that extensions check."""
    expressions, protocol, has_loaded_protocol = [], 0, False
    for name, fields in _expressions(rule):
        if name == b"immediate\0" and (verdict := dict(_decode(dict(_decode(fields[2])).get(2, b"")))).get(2):
            fields[2] = _encode([(2, _encode((verdict | {2: prefix + verdict[2]}).items()))])
        elif name == b"cmp\0" and has_loaded_protocol and fields[2] == bytes(4):  # NFT_CMP_EQ
            _, compared_value = _decode(fields[3])[0]  # NFTA_CMP_DATA
            protocol = compared_value[0]
        numbers = [int.from_bytes(fields.get(key, b""), "big") for key in (2, 3, 4)]
        # The protocol is NFT_META_L4PROTO, or one byte at offset 9 of the IPv4 header.
        has_loaded_protocol = (name == b"meta\0" and numbers[0] == 16) or (name, numbers) == (b"payload\0", [1, 9, 1])
        expressions.append((1, _encode([(1, name), (2, _encode(fields.items()))])))
    return {
        _RULE_CHAIN: prefix + rule.attributes[_RULE_CHAIN],
        _RULE_EXPRESSIONS: _encode(expressions),
        _RULE_COMPAT: _encode([(1, protocol.to_bytes(4, "big")), (2, bytes(4))]),
    }


def _expressions(item: NftItem) -> Iterator[Expression]:
    """Yield the name and the fields of each expression, if the item is a rule."""
    for _, expression in _decode(item.attributes.get(_RULE_EXPRESSIONS, b"") if item.kind == _RULE else b""):
        parts = dict(_decode(expression))
        yield parts[1], dict(_decode(parts.get(2, b"")))


def _get(kind: int, family: int = 0, selector: bytes = b"", flags: int = frames.DUMP) -> Iterator[NftItem]:
    request = bytes([family, 0, 0, 0]) + selector
    for body in netlink.query(_SUBSYSTEM << 8 | kind + _GET, flags, request, NETLINK_NETFILTER):
        attributes = dict(_decode(body[4:]))
        if attributes.get(_TABLE_NAME) != _OWN_TABLE:
            yield NftItem(kind, body[0], attributes)


def _request(kind: int, family: int, attributes: dict[int, bytes], flags: int = frames.REQUEST) -> bytes:
    return frames.pack(_SUBSYSTEM << 8 | kind, flags, bytes([family, 0, 0, 0]) + _encode(attributes.items()), 0)


def _commit(requests: list[bytes]) -> None:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as sock:
        _send_batch(sock, requests)


def _send_batch(sock: socket.socket, requests: list[bytes]) -> None:
    begin, end = (
        frames.pack(kind, frames.REQUEST, bytes([0, 0, 0, _SUBSYSTEM]), 0) for kind in (_BATCH_BEGIN, _BATCH_END)
    )
    if len(batch := b"".join([begin, *requests, end])) > _MAX_COPY_SIZE:
        raise OSError(errno.EMSGSIZE, f"they exceed {_MAX_COPY_SIZE >> 20} MiB")
    with suppress(PermissionError):  # in a user namespace
        sock.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, len(batch) + 4096)
    sock.send(batch, socket.MSG_DONTWAIT)
    with suppress(BlockingIOError):  # only failures are answered
        for _, _, body in frames.messages(sock.recv(1 << 17, socket.MSG_DONTWAIT)):
            raise OSError(number := frames.error_number(body), os.strerror(number))


def _only(attributes: dict[int, bytes], wanted: Iterable[int]) -> dict[int, bytes]:
    return {key: attributes[key] for key in wanted if key in attributes}


def _encode(attributes: Iterable[tuple[int, bytes]]) -> bytes:
    return b"".join(frames.attribute(*each) for each in attributes)


def _decode(data: bytes) -> list[tuple[int, bytes]]:
    """Return the attributes in their order. In a list, all have the same type."""
    attributes, start = [], 0
    while start + 4 <= len(data):
        length, kind = struct.unpack_from("=HH", data, start)
        attributes.append((kind & _TYPE_MASK, data[start + 4 : start + length]))
        start += max((length + 3) & ~3, 4)
    return attributes
