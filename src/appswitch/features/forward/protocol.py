"""The format of a tunnel, which runs between two forwarders over ssh. This module does no I/O.

The far end writes `GREETING`, perhaps after the output of the user's shell. The near end answers with a `Request` on
one line. Frames follow in both directions. Each has a `HEADER`, and a payload that depends on its kind.

A *stream* is one TCP connection. Its sender may send only as many bytes as it has *credit* for. The receiver grants
more as its own peer reads, so it can always take what arrives, and one slow reader never blocks the tunnel.
"""

import json
import struct
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from appswitch.util import formats

GREETING_PREFIX = b"appswitch-forward "
GREETING = b"%s%d\n" % (GREETING_PREFIX, formats.FORWARD_TUNNEL)
#: The most bytes before the first frame, in either direction.
MAX_HANDSHAKE_SIZE = 1 << 17
#: A frame's kind, the number of its stream, and the size of its payload.
HEADER = struct.Struct("!BQI")
NUMBER = struct.Struct("!I")
MAX_PAYLOAD_SIZE = 1 << 18
#: A stream's window is its credit plus what is in flight or undelivered. Each direction starts with the smallest.
MIN_WINDOW = 1 << 16
_MAX_WINDOW = 1 << 21
#: The streams that carry much data divide this among their windows.
_SHARED_WINDOW = 1 << 24


class FrameKind(IntEnum):
    """The kinds of frames. Unknown ones are ignored."""

    OPEN = 1  # from the near end; the `NUMBER` is the index of a forward
    DATA = 2
    URGENT = 3  # one byte of TCP's urgent data
    FIN = 4
    RESET = 5
    CREDIT = 6  # a `NUMBER` of further bytes
    STATUS = 7  # from the far end, with a forward's index as the stream; one byte for `is_mistake`, then the failure
    PING = 8
    PARTS = 9  # from the far end: `Job.parts` as JSON


class ProtocolError(Exception):
    """The other end has broken the format."""


class Request(NamedTuple):
    """What the far end is to do. `pid` is that of the near end. The first fields are as in `Job`.

    `parts` is what an earlier login has reported, so that the far end can start while that application is down.
    """

    forwards: Sequence[str]
    tags: Sequence[str]
    tracks_health: bool
    probe_interval: float
    is_strict: bool
    pid: int
    parts: Mapping[str, Any]

    def encode(self) -> bytes:
        return json.dumps(self).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> Request:
        """Parse a request, and ignore fields of later versions. Raises ProtocolError."""
        try:
            fields = json.loads(line)
        except ValueError, RecursionError:
            fields = None
        match fields:
            case [list(forwards), list(tags), bool(tracks), float(interval), bool(strict), int(pid), dict(parts), *_]:
                return cls(list(map(str, forwards)), list(map(str, tags)), tracks, interval, strict, pid, parts)
        raise ProtocolError("an invalid request")


def number_in(payload: memoryview) -> int:
    """Return the `NUMBER` that a payload consists of. Raises ProtocolError."""
    if len(payload) != NUMBER.size:
        raise ProtocolError("an invalid number")
    return int.from_bytes(payload)


def window(bulk_streams: int) -> int:
    """Return the window for each of this many streams that have needed more credit."""
    return max(MIN_WINDOW, min(_MAX_WINDOW, _SHARED_WINDOW // bulk_streams))
