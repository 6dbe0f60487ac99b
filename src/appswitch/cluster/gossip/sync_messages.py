"""Encodes and decodes the messages of sync.py, with which members compare states instead of exchanging them in full.

Each question and its answer use one TCP connection. memberlist lacks this message type, so it is sent only to members
whose metadata has `TAG`. All are msgpack arrays, in the old specification like the rest of the gossip:

    compare   1, salt, [[node, digest], ...]            are these tree nodes equal? (digest.py)
    compared  2, [nil | [sixteen digests] | [[realm, name, version], ...], ...]
    swap      3, [member, ...], [name, ...], [[name, version], ...]
                                  our entries, the names whose entries we want, our delegate's versions
    swapped   4, [member, ...]
    fetch     5, [[name, version], ...]                 send the delegate's state that is newer
    fetched   6, state

A member is [name, address, port, meta, incarnation, state, versions], as in a push/pull (a full state exchange). The
*delegate* is the application that uses the gossip.
"""

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import msgpack

from appswitch.cluster.gossip import wire
from appswitch.cluster.gossip.digest import DEPTH, DIGEST_SIZE, MAX_NODES, SALT_SIZE, NodeAnswer, VersionedItem
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.wire import Fields, MemberEntry, malformed
from appswitch.util.text.packed import scalars

#: The tag in the metadata of members that support these messages.
TAG = {"exchange": "1"}
#: The maximum size of a delegate's version, in bytes.
MAX_VERSION_SIZE = 32
#: The maximum number of names in a fetch.
MAX_FETCH = 256
_FIELDS = (b"Name", b"Addr", b"Port", b"Meta", b"Incarnation", b"State", b"Vsn")
_NIL = 0xC0  # msgpack's nil
_CHILDREN = 16


class _Kind(enum.IntEnum):
    COMPARE = 1
    COMPARED = 2
    SWAP = 3
    SWAPPED = 4
    FETCH = 5
    FETCHED = 6


@dataclass(frozen=True, slots=True)
class Compare:
    salt: bytes
    nodes: tuple[tuple[str, bytes], ...]


@dataclass(frozen=True, slots=True)
class Compared:
    nodes: tuple[NodeAnswer, ...]


@dataclass(frozen=True, slots=True)
class Swap:
    members: tuple[MemberEntry, ...]
    wanted: tuple[str, ...]
    versions: Mapping[str, bytes]


@dataclass(frozen=True, slots=True)
class Swapped:
    members: tuple[MemberEntry, ...]


@dataclass(frozen=True, slots=True)
class Fetch:
    wanted: Mapping[str, bytes]


@dataclass(frozen=True, slots=True)
class Fetched:
    state: bytes


SyncMessage = Compare | Compared | Swap | Swapped | Fetch | Fetched


def encode(message: SyncMessage) -> bytes:
    match message:
        case Compare(salt, nodes):
            return _pack([_Kind.COMPARE, salt, nodes])
        case Compared(answers):
            return _pack([_Kind.COMPARED, [_node(answer) for answer in answers]])
        case Swap(members, wanted, versions):
            return _pack([_Kind.SWAP, [_member(entry) for entry in members], wanted, list(versions.items())])
        case Swapped(members):
            return _pack([_Kind.SWAPPED, [_member(entry) for entry in members]])
        case Fetch(versions):
            return _pack([_Kind.FETCH, list(versions.items())])
        case Fetched(state):
            return _pack([_Kind.FETCHED, state])


def _pack(value: Any) -> bytes:
    return bytes(msgpack.packb(value, use_bin_type=False))


def _node(node: NodeAnswer) -> Any:
    if node is None:
        return None
    return [(item.realm, item.name, item.version) if isinstance(item, VersionedItem) else item for item in node]


def _member(entry: MemberEntry) -> list[object]:
    alive, state = entry.alive, int(entry.state)
    return [alive.node, alive.raw_address, alive.port, alive.meta, alive.incarnation, state, alive.versions]


def decode(data: bytes, max_items: int, max_state_size: int) -> SyncMessage:
    """Decode a message. Raises Rejected if it is invalid, or if its items or its state exceed the limits."""
    reader = _Reader(data, max_items, max_state_size)
    try:
        return reader.read_message()
    except Rejected:
        raise
    except Exception as error:  # msgpack raises many unrelated types
        raise malformed(f"not msgpack: {error}") from None


class _Reader:
    """Parses one scalar at a time, to reject invalid input before it expands to many times its size in memory."""

    def __init__(self, data: bytes, max_items: int, max_state_size: int) -> None:
        self._data = data
        self._items_left = self._max_items = max_items
        self._max_state_size = max_state_size
        self._scalars = scalars(data, raw=True)

    def read_message(self) -> SyncMessage:
        fields = self._scalars.read_array_header()
        kind = self._number(255)
        message: SyncMessage
        match kind, fields:
            case (_Kind.COMPARE, 3):
                message = Compare(self._fixed_bytes(SALT_SIZE), self._nodes())
            case (_Kind.COMPARED, 2):
                message = Compared(self._list(self._answer, MAX_NODES))
            case (_Kind.SWAP, 4):
                members = self._list(self._member_entry, self._max_items)
                message = Swap(members, self._list(self._name, self._max_items), self._versions(self._max_items))
            case (_Kind.SWAPPED, 2):
                message = Swapped(self._list(self._member_entry, self._max_items))
            case (_Kind.FETCH, 2):
                message = Fetch(self._versions(MAX_FETCH))
            case (_Kind.FETCHED, 2):
                message = Fetched(self._bytes(self._max_state_size))
            case _:
                raise malformed("an exchange of no known kind")
        if self._scalars.tell() != len(self._data):
            raise malformed("more than an exchange")
        return message

    def _expect_array(self, length: int) -> None:
        if self._scalars.read_array_header() != length:
            raise malformed("not as many fields as it has")

    def _list[T](self, read: Callable[[], T], limit: int) -> tuple[T, ...]:
        count = self._scalars.read_array_header()
        if count > limit:
            raise malformed(f"a list of more than {limit}")
        return tuple(read() for _ in range(count))

    def _number(self, limit: int) -> int:
        value = self._scalars.unpack()
        if type(value) is not int or not 0 <= value <= limit:
            raise malformed(f"not a number from 0 to {limit}")
        return value

    def _bytes(self, limit: int) -> bytes:
        value = self._scalars.unpack()
        if type(value) is not bytes or len(value) > limit:
            raise malformed(f"not at most {limit} octets")
        return value

    def _fixed_bytes(self, length: int) -> bytes:
        value = self._bytes(length)
        if len(value) != length:
            raise malformed(f"not {length} octets")
        return value

    def _name(self) -> str:
        return Fields({b"Name": self._scalars.unpack()}).name(b"Name")

    def _nodes(self) -> tuple[tuple[str, bytes], ...]:
        def read() -> tuple[str, bytes]:
            self._expect_array(2)
            prefix = self._bytes(DEPTH).decode("ascii")
            if prefix.strip("0123456789abcdef"):
                raise malformed("no node of a tree")
            return prefix, self._fixed_bytes(DIGEST_SIZE)

        nodes = self._list(read, MAX_NODES)
        prefixes = [prefix for prefix, _ in nodes]
        if not nodes or prefixes != sorted(set(prefixes)) or len(set(map(len, prefixes))) > 1:
            raise malformed("nodes out of order")  # otherwise an item could be sent twice
        return nodes

    def _answer(self) -> NodeAnswer:
        if self._data[self._scalars.tell()] == _NIL:
            self._scalars.skip()
            return None
        if not (count := self._scalars.read_array_header()):
            return ()
        if self._data[self._scalars.tell()] & 0xF0 == 0x90:  # msgpack's fixarray: these are items, not digests
            self._items_left -= count
            if self._items_left < 0:
                raise malformed("too many items")
            return tuple(self._item() for _ in range(count))
        if count != _CHILDREN:
            raise malformed("not sixteen children")
        return tuple(self._fixed_bytes(DIGEST_SIZE) for _ in range(count))

    def _item(self) -> VersionedItem:
        self._expect_array(3)
        return VersionedItem(realm=self._number(1), name=self._name(), version=self._bytes(MAX_VERSION_SIZE))

    def _versions(self, limit: int) -> dict[str, bytes]:
        def read() -> tuple[str, bytes]:
            self._expect_array(2)
            return self._name(), self._bytes(MAX_VERSION_SIZE)

        return dict(self._list(read, limit))

    def _member_entry(self) -> MemberEntry:
        self._expect_array(len(_FIELDS))
        return wire.read_member_entry(Fields({name: self._scalars.unpack() for name in _FIELDS}))
