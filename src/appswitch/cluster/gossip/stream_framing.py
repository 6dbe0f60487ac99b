"""Frames gossip messages for TCP, and parses them incrementally: label, optional encryption, optional compression.

A peer sends one message and keeps the connection open for the response, so the parser must find the message's end.
"""

from collections.abc import Generator

import msgpack
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from appswitch.cluster.gossip import envelope, wire
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import OVERHEAD, SealingKeys
from appswitch.cluster.gossip.wire import (
    Fields,
    Kind,
    MemberEntry,
    Message,
    PushPull,
    QueryStep,
    SyncData,
    UserData,
    malformed,
)

_SEALED_HEADER = 5  # the type byte and a 4-byte length
_MAX_COUNT = (1 << 31) - 1
_MAX_FIELDS = 64  # in a map; more than any message has


def seal(message: bytes, label: bytes, keys: SealingKeys | None, cipher: AESGCM | None = None) -> bytes:
    """Return the framed message for a TCP connection. It is encrypted with `cipher`, or else with the first key."""
    header = envelope.label_header(label)
    if keys is None:
        return header + message
    head = bytes([Kind.ENCRYPT]) + (len(message) + OVERHEAD).to_bytes(4, "big")
    return header + head + keys.seal(message, head + label, cipher)


class Reader:
    """Parses one message from the bytes of a connection."""

    def __init__(self, label: bytes, keys: SealingKeys | None, limit: int, max_members: int) -> None:
        """`limit` bounds the message's bytes, compressed or not. `max_members` applies to a member list."""
        self._header = envelope.label_header(label)
        self._label = label
        self._keys = keys
        self._limit = limit
        self._max_members = max_members
        self._buffer = bytearray()
        self._body: _BodyParser | None = None
        #: The key that decrypted the message.
        self.cipher: AESGCM | None = None

    def feed(self, data: bytes) -> Message | None:
        """Return the message once it is complete, else None. Raises Rejected as soon as the input is invalid."""
        if self._body is not None:
            return self._body.feed(data)
        self._buffer += data
        header = self._header
        has_unexpected_label = not header and self._buffer[:1] == bytes([Kind.LABEL])
        if has_unexpected_label or not header.startswith(self._buffer[: len(header)]):
            raise Rejected("foreign_cluster", "a stream without this cluster's label")
        available = len(self._buffer) - len(header)
        if available < 1:
            return None
        if self._keys is None:
            self._body = _BodyParser(self._limit, self._max_members)
            return self._body.feed(bytes(self._buffer[len(header) :]))
        return self._read_sealed(self._keys, len(header), available)

    def _read_sealed(self, keys: SealingKeys, offset: int, available: int) -> Message | None:
        if self._buffer[offset] != Kind.ENCRYPT:
            raise Rejected("unsealed", "a stream that is not encrypted")
        if available < _SEALED_HEADER:
            return None
        start = offset + _SEALED_HEADER
        head = bytes(self._buffer[offset:start])
        length = int.from_bytes(head[1:], "big")
        if length > self._limit + OVERHEAD:
            raise Rejected("oversized", f"a stream over {self._limit} octets")
        if available < _SEALED_HEADER + length:
            return None
        plain, self.cipher = keys.open_with_key(bytes(self._buffer[start : start + length]), head + self._label)
        return _parse_complete(plain, self._limit, self._max_members)


def _parse_complete(message: bytes, limit: int, max_members: int, compressed: bool = False) -> Message:
    """Parse a complete plaintext message. Raises Rejected if it is truncated."""
    if (parsed := _BodyParser(limit, max_members, compressed).feed(message)) is None:
        raise malformed("a message that is cut off")
    return parsed


class _BodyParser:
    """Parses a plaintext message: a type byte, msgpack maps, maybe raw bytes. Its generators yield for more input."""

    def __init__(self, limit: int, max_members: int, compressed: bool = False) -> None:
        self._limit = limit
        self._max_members = max_members
        self._compressed = compressed  # nested compression is not allowed
        self._fed = 0
        self._unpacker = msgpack.Unpacker(
            raw=True,
            strict_map_key=False,
            max_buffer_size=limit + 1,
            max_map_len=_MAX_FIELDS,
            max_array_len=_MAX_FIELDS,
        )
        self._parser: Generator[None, None, Message] | None = None

    def feed(self, data: bytes) -> Message | None:
        if self._parser is None:
            if not data:
                return None
            self._parser = self._parse(data[0])
            data = data[1:]
        try:
            self._unpacker.feed(data)
        except msgpack.BufferFull:
            raise Rejected("oversized", f"a stream over {self._limit} octets") from None
        self._fed += len(data)
        try:
            next(self._parser)
        except StopIteration as done:
            message: Message = done.value
            return message
        return None

    def _parse(self, kind: int) -> Generator[None, None, Message]:
        if kind == Kind.PUSH_PULL:
            return (yield from self._push_pull())
        if kind == Kind.USER:
            length = (yield from self._map()).number(b"UserMsgLen", self._limit)
            return UserData((yield from self._octets(length)))
        if kind in (Kind.EXCHANGE, Kind.QUERY):
            length = (yield from self._map()).number(b"Len", self._limit)
            return (SyncData if kind == Kind.EXCHANGE else QueryStep)((yield from self._octets(length)))
        if kind == Kind.COMPRESS and not self._compressed:
            expanded = envelope.expand_fields((yield from self._map()), self._limit)
            return _parse_complete(expanded, self._limit, self._max_members, compressed=True)
        if kind in (Kind.PING, Kind.ACK, Kind.ERROR):
            return wire.READERS[kind]((yield from self._map()))
        raise malformed(f"message type {kind} is not allowed in a stream")

    def _push_pull(self) -> Generator[None, None, PushPull]:
        head = yield from self._map()
        count = head.number(b"Nodes", _MAX_COUNT)
        if count > self._max_members:
            raise Rejected("full", f"the cluster has {count} members, and the limit is {self._max_members}")
        length = head.number(b"UserStateLen", self._limit)
        members: list[MemberEntry] = []
        for _ in range(count):
            members.append(wire.read_member_entry((yield from self._map())))
        return PushPull(tuple(members), (yield from self._octets(length)), head.flag(b"Join"))

    def _map(self) -> Generator[None, None, Fields]:
        while True:
            try:
                return Fields(self._unpacker.unpack())
            except msgpack.OutOfData:
                yield
            except wire.MSGPACK_ERRORS as error:
                raise malformed(f"not msgpack: {error}") from None

    def _octets(self, length: int) -> Generator[None, None, bytes]:
        while self._fed - self._unpacker.tell() < length:
            yield
        data: bytes = self._unpacker.read_bytes(length)
        return data
