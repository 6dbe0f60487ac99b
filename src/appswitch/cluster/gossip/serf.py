"""Handles the messages of a HashiCorp Serf cluster, which travel as the gossip's user messages. No I/O, no clock.

Each is a type byte and a msgpack map (serf/messages.go of Serf 0.9); `LTime` is a Lamport time. A member rebroadcasts
new messages, announces its join and leave (or Serf would show it as failed), acknowledges queries (`serf
reachability`), relays responses, and obeys `serf keys`. User events are only rebroadcast: there are no handlers here.

In a query's filters, only plain text with `^` and `$` is understood. This member does not vote in name conflicts.
"""

import base64
import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgpack

from appswitch.cluster.gossip.member import unpack_address
from appswitch.cluster.gossip.refused import Rejected
from appswitch.cluster.gossip.seal import KEY_SIZES
from appswitch.cluster.gossip.settings import Address
from appswitch.cluster.gossip.wire import MSGPACK_ERRORS, Fields, malformed, unpack
from appswitch.util import formats
from appswitch.util.text.packed import scalars

#: The versions of Serf's delegate protocol: minimum, maximum and current.
VERSIONS = formats.SERF_PROTOCOLS
#: The type bytes. The unused one is Serf's conflict response.
LEAVE, JOIN, PUSH_PULL, USER_EVENT, QUERY, RESPONSE, _, KEY_REQUEST, KEY_RESPONSE, RELAY = range(10)
#: The flags of a query. ACK is also a flag of a response.
ACK, NO_BROADCAST = 1, 2
#: The maximum number of installed keys.
MAX_KEYS = 8
#: Seconds to remember a message (longer than it circulates), and how many to remember. Further ones are rejected.
_SEEN_TIMEOUT, _MAX_SEEN = 60.0, 4096
_MAX_LTIME = 1 << 62
_MAX_FIELD_SIZE = 9 << 10
_NODE_FILTER, _TAG_FILTER = 0, 1
_DIGEST_SIZE = 16
_CLOCKS = (b"LTime", b"EventLTime", b"QueryLTime")
_NIL = 0xC0  # msgpack's nil


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Broadcast this payload. `relay` means that it came from another member."""

    payload: bytes
    relay: bool = False


@dataclass(frozen=True, slots=True)
class Respond:
    to: Address
    payload: bytes


@dataclass(frozen=True, slots=True)
class Rekey:
    """Use these keys from now on. The first one encrypts."""

    keys: tuple[bytes, ...]


Action = Broadcast | Respond | Rekey


class SerfProtocol:
    """One member's side of the Serf protocol. Invalid data from a peer raises Rejected. Times are in seconds."""

    def __init__(self, name: str, tags: Mapping[str, str], keys: Sequence[bytes]) -> None:
        self._name, self._tags = name, dict(tags)
        self.keys = tuple(keys)  # the first encrypts; an unencrypted cluster has none
        self._clock, self._event_clock, self._query_clock = 1, 1, 1  # Lamport clocks
        self._joined_at = 0  # the Lamport time of this member's last join
        self._leaving = False
        self._seen: dict[bytes, float] = {}  # maps a digest to its arrival time, oldest first

    # Outgoing messages

    def join(self) -> Broadcast:
        self._joined_at = self._next_ltime()
        return Broadcast(pack(JOIN, LTime=self._joined_at, Node=self._name))

    def leave(self) -> Broadcast:
        self._leaving = True
        return Broadcast(pack(LEAVE, LTime=self._next_ltime(), Node=self._name, Prune=False))

    def state(self) -> bytes:
        """Return our state for a full exchange: the clocks and our own status. Serf's agents spread that of others."""
        clocks = {"LTime": self._clock, "EventLTime": self._event_clock, "QueryLTime": self._query_clock}
        return pack(PUSH_PULL, **clocks, StatusLTimes={self._name: self._joined_at}, LeftMembers=[], Events=[])

    def _next_ltime(self) -> int:
        self._clock += 1
        return self._clock - 1

    # Incoming messages

    def merge(self, state: bytes) -> list[Action]:
        """Merge a peer's user state, and rejoin if it lists this member as having left."""
        clocks, left = _read_state(state)
        self._clock, self._event_clock, self._query_clock = map(
            max, clocks, (self._clock, self._event_clock, self._query_clock), strict=True
        )
        return self._refute_leave() if self._name.encode() in left else []

    def on_message(self, payload: bytes, now: float) -> list[Action]:
        kind = payload[0] if payload else None
        if kind == RELAY:  # without encryption, anybody could make us send anything to any address
            return [_parse_relay(payload[1:])] if self.keys else []
        if kind not in (LEAVE, JOIN, USER_EVENT, QUERY) or not self._is_new(payload, now):
            return []
        fields = unpack(payload[1:])
        ltime = fields.number(b"LTime", _MAX_LTIME)
        if kind == QUERY:
            self._query_clock = max(self._query_clock, ltime + 1)
            rebroadcast = not fields.number(b"Flags", 0xFFFFFFFF) & NO_BROADCAST
            answers = self._answer(fields, ltime)
            return [Broadcast(payload, relay=True), *answers] if rebroadcast else answers
        actions: list[Action] = [Broadcast(payload, relay=True)]
        if kind == USER_EVENT:
            self._event_clock = max(self._event_clock, ltime + 1)
        else:
            self._clock = max(self._clock, ltime + 1)
            if kind == LEAVE and fields.name(b"Node") == self._name:
                actions += self._refute_leave()
        return actions

    def _is_new(self, payload: bytes, now: float) -> bool:
        while self._seen and next(iter(self._seen.values())) <= now - _SEEN_TIMEOUT:
            del self._seen[next(iter(self._seen))]
        digest = hashlib.blake2b(payload, digest_size=_DIGEST_SIZE).digest()
        if digest in self._seen:
            return False
        if len(self._seen) >= _MAX_SEEN:
            raise Rejected("full", "more of Serf's messages than can be remembered")
        self._seen[digest] = now
        return True

    def _refute_leave(self) -> list[Action]:
        """Refute a report that this member has left, unless it is leaving."""
        return [] if self._leaving else [self.join()]

    # Queries

    def _answer(self, query: Fields, ltime: int) -> list[Action]:
        querier = (unpack_address(query.address(b"Addr")), query.number(b"Port", 0xFFFF))
        name = query.octets(b"Name", _MAX_FIELD_SIZE).decode(errors="replace")
        common = {"LTime": ltime, "ID": query.number(b"ID", 0xFFFFFFFF), "From": self._name}
        if not all(self._passes_filter(each) for each in query.list(b"Filters")):
            return []
        actions: list[Action] = []
        if query.number(b"Flags", 0xFFFFFFFF) & ACK:
            actions.append(Respond(querier, pack(RESPONSE, **common, Flags=ACK, Payload=b"")))
        if (change := _KEY_QUERIES.get(name)) is not None:
            before = self.keys
            payload = self._change_keys(change, query.octets(b"Payload", _MAX_FIELD_SIZE))
            if self.keys != before:
                actions.append(Rekey(self.keys))
            actions.append(Respond(querier, pack(RESPONSE, **common, Flags=0, Payload=payload)))
        return actions

    def _passes_filter(self, query_filter: object) -> bool:
        if not isinstance(query_filter, bytes) or not query_filter:
            return False
        try:
            decoded = msgpack.unpackb(query_filter[1:], raw=True, strict_map_key=False)
            if query_filter[0] == _NODE_FILTER:
                return self._name.encode() in decoded
            tag, pattern = decoded[b"Tag"].decode(), decoded[b"Expr"].decode()
        except (AttributeError, KeyError, *MSGPACK_ERRORS):
            return False
        return query_filter[0] == _TAG_FILTER and _matches(pattern, self._tags.get(tag, ""))

    def _change_keys(self, change: _KeyChange, request: bytes) -> bytes:
        problem = ""
        try:
            if not self.keys:
                raise _KeyChangeRefused("No keyring to modify (encryption not enabled)")
            key = unpack(request[1:]).octets(b"Key", max(KEY_SIZES)) if request[:1] == bytes([KEY_REQUEST]) else b""
            self.keys = change(self.keys, key)
        except _KeyChangeRefused as refusal:
            problem = str(refusal)
        encoded_keys = [base64.b64encode(key).decode() for key in self.keys]
        primary = encoded_keys[0] if encoded_keys else ""
        return pack(KEY_RESPONSE, Result=not problem, Message=problem, Keys=encoded_keys, PrimaryKey=primary)


def _matches(pattern: str, value: str) -> bool:
    """Match only literal patterns, with optional ^ and $. Other regular expressions could take exponential time."""
    return re.fullmatch(r"\^?[\w -]*\$?", pattern) is not None and re.search(pattern, value) is not None


class _KeyChangeRefused(Exception):
    """A key change was refused. The message is the one that Serf uses."""


_KeyChange = Callable[[tuple[bytes, ...], bytes], tuple[bytes, ...]]


def _install(keys: tuple[bytes, ...], key: bytes) -> tuple[bytes, ...]:
    if len(key) not in KEY_SIZES:
        raise _KeyChangeRefused("key size must be 16, 24 or 32 bytes")
    if key in keys:
        return keys
    if len(keys) >= MAX_KEYS:
        raise _KeyChangeRefused("too many keys")
    return (*keys, key)


def _use(keys: tuple[bytes, ...], key: bytes) -> tuple[bytes, ...]:
    if key not in keys:
        raise _KeyChangeRefused("Requested key is not in the keyring")
    return (key, *(other for other in keys if other != key))


def _remove(keys: tuple[bytes, ...], key: bytes) -> tuple[bytes, ...]:
    if key == keys[0]:
        raise _KeyChangeRefused("Removing the primary key is not allowed")
    return tuple(other for other in keys if other != key)


_KEY_QUERIES: dict[str, _KeyChange] = {
    "_serf_install-key": _install,
    "_serf_use-key": _use,
    "_serf_remove-key": _remove,
    "_serf_list-keys": lambda keys, _: keys,
}


def _parse_relay(message: bytes) -> Respond:
    """Parse a RELAY message: a query response that this member should forward to the querier, for redundancy."""
    items = msgpack.Unpacker(raw=True, max_buffer_size=max(1, len(message)), max_array_len=64, max_map_len=64)
    items.feed(message)
    try:
        destination = Fields(Fields(items.unpack()).map(b"DestAddr"))
        querier = (unpack_address(destination.address(b"IP")), destination.number(b"Port", 0xFFFF))
    except (msgpack.UnpackException, *MSGPACK_ERRORS) as error:
        raise malformed(f"nothing to be relayed: {error}") from None
    answer = message[items.tell() :]
    if answer[:1] != bytes([RESPONSE]):
        raise malformed("nothing to be relayed but answers")  # only a query's response may be relayed
    return Respond(querier, answer)


def _read_state(state: bytes) -> tuple[list[int], list[object]]:
    """Return the clocks and the members that left. The rest of the state may be large, and is skipped."""
    if state[:1] != bytes([PUSH_PULL]):
        raise malformed("not a state of Serf's")
    items = scalars(state[1:], raw=True)
    clocks: dict[object, object] = {}
    left: list[object] = []
    try:
        for _ in range(items.read_map_header()):
            name = items.unpack()
            if name in _CLOCKS:
                clocks[name] = items.unpack()
            elif name == b"LeftMembers" and state[1 + items.tell()] != _NIL:
                left = [items.unpack() for _ in range(items.read_array_header())]
            else:
                items.skip()
    except (IndexError, msgpack.UnpackException, *MSGPACK_ERRORS) as error:
        raise malformed(f"not a state of Serf's: {error}") from None
    fields = Fields(clocks)
    return [fields.number(name, _MAX_LTIME) for name in _CLOCKS], left


def pack(kind: int, **fields: Any) -> bytes:
    return bytes([kind]) + bytes(msgpack.packb(fields, use_bin_type=False))
