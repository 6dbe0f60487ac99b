"""Encodes and validates the msgpack messages with which hosts replicate their rows (see replica.py).

A host versions its rows by (epoch, seq): `epoch` grows at each start of its router, and `seq` with each change.

change   [1, host, epoch, seq, [[key, value | nil], ...]]      a gossip broadcast; nil deletes the row
head     [2, host, epoch, seq]                                 a broadcast for a change too large for a datagram
states   [[host, epoch, seq, [[key, value], ...] | nil], ...]  in a push/pull, or in the response to a fetch;
                                                               nil reports a version without its rows
version  epoch and seq, 8 bytes each, big-endian, so that later versions compare as larger
"""

import struct
from typing import Any

import msgpack

from appswitch.util.text.packed import scalars

CHANGE, HEAD = 1, 2
_NIL = 0xC0  # msgpack's nil
#: The maximum size of a broadcast, in bytes.
MAX_MESSAGE = 2048
#: The maximum sizes of a host name, a key and a value.
MAX_NAME, MAX_KEY, MAX_VALUE = 128, 256, 1 << 16
_VERSION = struct.Struct("!QQ")

Rows = dict[bytes, bytes]
#: Changes that are broadcast together, as (key, new value). None deletes the row.
Part = list[tuple[bytes, bytes | None]]


class MalformedUpdate(ValueError):
    """A replication message from another host is invalid, or exceeds a limit."""


def pack(value: Any) -> bytes:
    return bytes(msgpack.packb(value, use_bin_type=True))


def read_message(payload: bytes) -> tuple[int, str, int, int, Part]:
    """Return a broadcast's kind, host, epoch, seq and changes (none for a head). Raises MalformedUpdate."""
    if len(payload) > MAX_MESSAGE:
        raise MalformedUpdate(f"a message of more than {MAX_MESSAGE} bytes")
    try:
        fields = msgpack.unpackb(payload, raw=False, strict_map_key=True)
    except Exception as error:  # msgpack raises many unrelated types
        raise MalformedUpdate(f"not msgpack: {error}") from None
    if not isinstance(fields, list) or len(fields) < 4:
        raise MalformedUpdate("not a message")
    kind, host, epoch, seq, *rest = fields
    _check_version(host, epoch, seq)
    if kind == HEAD and not rest:
        return kind, host, epoch, seq, []
    if kind == CHANGE and len(rest) == 1:
        return kind, host, epoch, seq, _read_changes(rest[0])
    raise MalformedUpdate("of an unknown kind")


def read_states(data: bytes, max_hosts: int, max_rows: int) -> list[tuple[str, int, int, Rows | None]]:
    """Decode a states message, with at most two entries for each of `max_hosts`, and `max_rows` rows in total.

    It is parsed item by item, so that invalid input is rejected before it expands to many times its size in memory.
    """
    items = scalars(data, raw=False)
    states: list[tuple[str, int, int, Rows | None]] = []
    rows_left = max_rows
    try:
        count = items.read_array_header()
        if count > 2 * max_hosts:
            raise MalformedUpdate(f"states of more than {max_hosts} hosts")
        for _ in range(count):
            if items.read_array_header() != 4:
                raise MalformedUpdate("not a state")
            host, epoch, seq = items.unpack(), items.unpack(), items.unpack()
            _check_version(host, epoch, seq)
            if data[items.tell()] == _NIL:
                items.skip()
                states.append((host, epoch, seq, None))
                continue
            length = items.read_array_header()
            rows_left -= length
            if rows_left < 0:
                raise MalformedUpdate(f"more than {max_rows} rows")
            states.append((host, epoch, seq, dict(_read_row(items) for _ in range(length))))
        if items.tell() != len(data):
            raise MalformedUpdate("more than states")
    except MalformedUpdate:
        raise
    except Exception as error:  # msgpack raises many unrelated types
        raise MalformedUpdate(f"not states: {error}") from None
    return states


def _read_row(items: msgpack.Unpacker) -> tuple[bytes, bytes]:
    if items.read_array_header() != 2:
        raise MalformedUpdate("no row")
    return _checked_key(items.unpack()), _checked_value(items.unpack())


def _checked_key(key: object) -> bytes:
    if not isinstance(key, bytes) or not 0 < len(key) <= MAX_KEY:
        raise MalformedUpdate("no key")
    return key


def _checked_value(value: object) -> bytes:
    if not isinstance(value, bytes) or len(value) > MAX_VALUE:
        raise MalformedUpdate("no value")
    return value


def _check_version(host: object, epoch: object, seq: object) -> None:
    if not isinstance(host, str) or not 0 < len(host) <= MAX_NAME:
        raise MalformedUpdate("no host")
    if type(epoch) is not int or type(seq) is not int or not (0 < epoch < 1 << 63 and 0 <= seq < 1 << 63):
        raise MalformedUpdate("no version")


def pack_version(epoch: int, seq: int) -> bytes:
    return _VERSION.pack(epoch, seq)


def read_version(host: str, packed: bytes) -> tuple[int, int]:
    if len(packed) != _VERSION.size:
        raise MalformedUpdate("no version")
    epoch, seq = _VERSION.unpack(packed)
    if (epoch, seq) != (0, 0):  # (0, 0) means that nothing is known
        _check_version(host, epoch, seq)
    return epoch, seq


def _read_changes(items: object) -> Part:
    if not isinstance(items, list):
        raise MalformedUpdate("no rows")
    changes: Part = []
    for item in items:
        if not isinstance(item, list) or len(item) != 2:
            raise MalformedUpdate("no row")
        key, value = item
        changes.append((_checked_key(key), None if value is None else _checked_value(value)))
    return changes
