"""Encodes and decodes memberlist's messages: a type byte, then usually a msgpack map of Go's field names.

It is the old msgpack specification, where both text and bytes are "raw". As in Go's decoder, missing fields are zero
and unknown ones are ignored. Everything from a peer is validated here, once. An `incarnation` is a counter that a
member raises to refute older messages about itself. The delegate is the application that uses the gossip.
"""

import enum
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgpack

from appswitch.cluster.gossip.member import (
    MAX_INCARNATION,
    MAX_META,
    MAX_NAME,
    MemberState,
    pack_address,
    unpack_address,
)
from appswitch.cluster.gossip.refused import Rejected


class Kind(enum.IntEnum):
    """The type byte that starts a message."""

    PING = 0
    INDIRECT_PING = 1
    ACK = 2
    SUSPECT = 3
    ALIVE = 4
    DEAD = 5
    PUSH_PULL = 6
    COMPOUND = 7
    USER = 8
    COMPRESS = 9
    ENCRYPT = 10
    NACK = 11
    CRC = 12
    ERROR = 13
    EXCHANGE = 128  # our extension; see sync_messages.py
    QUERY = 129  # our extension; see queries.py
    LABEL = 244


@dataclass(frozen=True, slots=True)
class Ping:
    """A liveness probe of the member named `node`. If that is empty, any receiver answers."""

    seq: int
    node: str


@dataclass(frozen=True, slots=True)
class IndirectPing:
    """A request to ping `node` for the sender. With `nack`, the receiver also reports if it gets no answer."""

    seq: int
    target: str
    port: int
    node: str
    nack: bool


@dataclass(frozen=True, slots=True)
class Ack:
    """The answer to a ping, sent by its target or forwarded after an indirect ping.

    In a direct answer by UDP, `payload` is the target's checksum (checksums.py).
    """

    seq: int
    payload: bytes = b""


@dataclass(frozen=True, slots=True)
class Nack:
    """The report that an indirect ping got no answer. It shows that the helper itself is reachable."""

    seq: int


@dataclass(frozen=True, slots=True)
class Suspect:
    """The report that `node` did not answer the probe of `source`."""

    incarnation: int
    node: str
    source: str


@dataclass(frozen=True, slots=True)
class Dead:
    """The declaration by `source` that `node` is dead. If they are the same, the member has left."""

    incarnation: int
    node: str
    source: str


@dataclass(frozen=True, slots=True)
class Alive:
    """The announcement that `node` is alive at this address."""

    incarnation: int
    node: str
    raw_address: bytes
    port: int
    meta: bytes
    versions: bytes  # minimum, maximum and current version of memberlist's protocol, then of the delegate's

    @property
    def address(self) -> str:
        return unpack_address(self.raw_address)


@dataclass(frozen=True, slots=True)
class UserData:
    """An opaque message of the delegate."""

    payload: bytes


@dataclass(frozen=True, slots=True)
class ErrorMessage:
    """The reason why a peer rejected a TCP exchange."""

    text: str


@dataclass(frozen=True, slots=True)
class MemberEntry:
    """One member's entry in a `PushPull`."""

    alive: Alive
    state: MemberState


@dataclass(frozen=True, slots=True)
class PushPull:
    """A member's full state: its member list, and the delegate's state in `user`."""

    members: tuple[MemberEntry, ...]
    user: bytes
    join: bool


@dataclass(frozen=True, slots=True)
class SyncData:
    """A question or answer of a sync; see sync_messages.py."""

    body: bytes


@dataclass(frozen=True, slots=True)
class QueryStep:
    """One step of a query; see queries.py."""

    body: bytes


_ProbeMessage = Ping | IndirectPing | Ack | Nack
_MembershipMessage = Suspect | Dead | Alive | PushPull
Message = _ProbeMessage | _MembershipMessage | UserData | ErrorMessage | SyncData | QueryStep

#: The versions assumed for a member that sends none: protocol 1 to 2, currently 2, and no delegate.
OLD_VERSIONS = bytes([1, 2, 2, 0, 0, 0])

#: msgpack's own errors are ValueErrors. A map whose key is a map raises TypeError.
MSGPACK_ERRORS = (ValueError, TypeError, RecursionError)


def malformed(text: str) -> Rejected:
    return Rejected("malformed", text)


def _pack(kind: Kind, fields: dict[str, object]) -> bytes:
    return bytes([kind]) + bytes(msgpack.packb(fields, use_bin_type=False))


def _alive_fields(alive: Alive) -> dict[str, object]:
    return {
        "Incarnation": alive.incarnation,
        "Node": alive.node,
        "Addr": alive.raw_address,
        "Port": alive.port,
        "Meta": alive.meta,
        "Vsn": alive.versions,
    }


def encode(message: Message) -> bytes:
    """Encode a message. `UserData` gets its datagram form, without a length."""
    match message:
        case Ping(seq, node):
            return _pack(Kind.PING, {"SeqNo": seq, "Node": node})
        case Ack(seq, payload):
            return _pack(Kind.ACK, {"SeqNo": seq, "Payload": payload})
        case UserData(payload):
            return bytes([Kind.USER]) + payload
        case IndirectPing(seq, target, port, node, nack):
            fields = {"SeqNo": seq, "Target": pack_address(target), "Port": port, "Node": node, "Nack": nack}
            return _pack(Kind.INDIRECT_PING, fields)
        case Nack(seq):
            return _pack(Kind.NACK, {"SeqNo": seq})
        case Suspect(incarnation, node, source):
            return _pack(Kind.SUSPECT, {"Incarnation": incarnation, "Node": node, "From": source})
        case Dead(incarnation, node, source):
            return _pack(Kind.DEAD, {"Incarnation": incarnation, "Node": node, "From": source})
        case Alive():
            return _pack(Kind.ALIVE, _alive_fields(message))
        case ErrorMessage(text):
            return _pack(Kind.ERROR, {"Error": text})
        case PushPull():
            return _encode_push_pull(message)
        case SyncData(body):
            return _pack(Kind.EXCHANGE, {"Len": len(body)}) + body
        case QueryStep(body):
            return _pack(Kind.QUERY, {"Len": len(body)}) + body


def _encode_push_pull(message: PushPull) -> bytes:
    head: dict[str, object] = {"Nodes": len(message.members), "UserStateLen": len(message.user), "Join": message.join}
    parts = [_pack(Kind.PUSH_PULL, head)]
    for entry in message.members:
        fields = _alive_fields(entry.alive)
        fields["Name"] = fields.pop("Node")
        fields["State"] = int(entry.state)
        parts.append(msgpack.packb(fields, use_bin_type=False))
    parts.append(message.user)
    return b"".join(parts)


class Fields:
    """A msgpack map from a peer. Each getter raises Rejected if the field has the wrong type or is out of bounds."""

    def __init__(self, decoded: object) -> None:
        if not isinstance(decoded, dict):
            raise malformed("the body is not a map")
        self._values: dict[Any, Any] = decoded

    def number(self, name: bytes, limit: int) -> int:
        value = self._values.get(name, 0)
        if type(value) is not int or not 0 <= value <= limit:
            raise malformed(f"{name.decode()} is not a number from 0 to {limit}")
        return value

    def octets(self, name: bytes, limit: int) -> bytes:
        if (value := self._values.get(name)) is None:
            return b""
        if type(value) is not bytes or len(value) > limit:
            raise malformed(f"{name.decode()} is not at most {limit} octets")
        return value

    def list(self, name: bytes) -> list[Any]:
        value = self._values.get(name)
        if value is not None and type(value) is not list:
            raise malformed(f"{name.decode()} is not a list")
        return value or []

    def map(self, name: bytes) -> object:
        return self._values.get(name)

    def flag(self, name: bytes) -> bool:
        value = self._values.get(name, False)
        if type(value) is not bool:
            raise malformed(f"{name.decode()} is neither true nor false")
        return value

    def name(self, name: bytes, *, empty: bool = False) -> str:
        try:
            value = self.octets(name, MAX_NAME).decode()
        except UnicodeDecodeError:
            raise malformed(f"{name.decode()} is not UTF-8") from None
        if not value and not empty:
            raise malformed(f"{name.decode()} is empty")
        if not value.isprintable():  # it will be displayed to users
            raise malformed(f"{name.decode()} has unprintable characters")
        return value

    def address(self, name: bytes) -> bytes:
        value = self.octets(name, 16)
        if len(value) not in (4, 16):
            raise malformed(f"{name.decode()} is neither an IPv4 nor an IPv6 address")
        return value

    def seq(self) -> int:
        return self.number(b"SeqNo", 0xFFFFFFFF)

    def incarnation(self) -> int:
        return self.number(b"Incarnation", MAX_INCARNATION)


def unpack(body: bytes) -> Fields:
    """Parse a body that is exactly one msgpack map."""
    try:
        return Fields(msgpack.unpackb(body, raw=True, strict_map_key=False, max_map_len=64, max_array_len=64))
    except MSGPACK_ERRORS as error:
        raise malformed(f"not msgpack: {error}") from None


def read_alive(fields: Fields, name: bytes = b"Node") -> Alive:
    """Read a member's description. `name` is the key of its name, which differs in a push/pull."""
    versions = fields.octets(b"Vsn", 16)
    if versions and len(versions) < 6:
        raise malformed("Vsn is not six octets")
    return Alive(
        incarnation=fields.incarnation(),
        node=fields.name(name),
        raw_address=fields.address(b"Addr"),
        port=fields.number(b"Port", 0xFFFF),
        meta=fields.octets(b"Meta", MAX_META),
        versions=versions[:6] or OLD_VERSIONS,
    )


def read_member_entry(fields: Fields) -> MemberEntry:
    return MemberEntry(read_alive(fields, b"Name"), MemberState(fields.number(b"State", MemberState.LEFT)))


def _accusation(kind: type[Suspect] | type[Dead], fields: Fields) -> Message:
    return kind(fields.incarnation(), fields.name(b"Node"), fields.name(b"From", empty=True))


def _printable(text: bytes) -> str:
    return "".join(character if character.isprintable() else "?" for character in text.decode(errors="replace")[:200])


#: Builds each type of message that consists of just one map.
READERS: dict[int, Callable[[Fields], Message]] = {
    Kind.PING: lambda fields: Ping(fields.seq(), fields.name(b"Node", empty=True)),
    Kind.INDIRECT_PING: lambda fields: IndirectPing(
        fields.seq(),
        unpack_address(fields.address(b"Target")),
        fields.number(b"Port", 0xFFFF),
        fields.name(b"Node", empty=True),
        fields.flag(b"Nack"),
    ),
    Kind.ACK: lambda fields: Ack(fields.seq(), fields.octets(b"Payload", 0xFFFF)),
    Kind.NACK: lambda fields: Nack(fields.seq()),
    Kind.SUSPECT: lambda fields: _accusation(Suspect, fields),
    Kind.DEAD: lambda fields: _accusation(Dead, fields),
    Kind.ALIVE: read_alive,
    Kind.ERROR: lambda fields: ErrorMessage(_printable(fields.octets(b"Error", 4096))),
}


def decode(message: bytes) -> Message:
    """Decode one message of a datagram, after all framing has been removed. Raises Rejected if it is malformed."""
    if not message:
        raise malformed("an empty message")
    if message[0] == Kind.USER:
        return UserData(message[1:])
    if message[0] not in READERS:
        raise malformed(f"message type {message[0]} is not allowed here")
    return READERS[message[0]](unpack(message[1:]))
