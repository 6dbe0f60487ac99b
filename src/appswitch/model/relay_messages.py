"""What a worker and the relay of its host tell each other. A datagram is one message: its kind, then its fields.

Both are of one version, for an upgrade replaces them together.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

#: The relay's socket, in the run directory.
SOCKET = "udp.sock"
#: Bytes of the number that joins a question and its answer. It is random: anybody on the host may send to a worker.
NUMBER = 8


class WhoListens(NamedTuple):
    """Has any host a TCP listener there, of which the table does not tell yet? The relay may not answer."""

    destination: bytes
    port: int
    number: bytes


class WillBind(NamedTuple):
    """A program is about to bind a UDP port. The relay answers when it is ready for that."""

    program: int
    port: int
    number: bytes


class Bound(NamedTuple):
    """A program's bind(2) of a UDP socket is over. `announced`: the port of its `WillBind`, or 0."""

    program: int
    cookie: int
    announced: int


class Answer(NamedTuple):
    """The relay's, to the question with this number."""

    number: bytes
    yes: bool


Message = WhoListens | WillBind | Bound | Answer

_FORMATS: dict[type[Message], tuple[bytes, struct.Struct]] = {
    WhoListens: (b"L", struct.Struct(f"!16sH{NUMBER}s")),
    WillBind: (b"W", struct.Struct(f"!QH{NUMBER}s")),
    Bound: (b"B", struct.Struct("!QQH")),
    Answer: (b"A", struct.Struct(f"!{NUMBER}s?")),
}
#: Bytes to receive: more than any message has, so that a longer datagram is not cut to a message.
BUFFER = max(len(kind) + fields.size for kind, fields in _FORMATS.values()) + 1


def encode(message: Message) -> bytes:
    kind, fields = _FORMATS[type(message)]
    return kind + fields.pack(*message)


def decode(datagram: bytes) -> Message | None:
    """None when it is no message."""
    for message, (kind, fields) in _FORMATS.items():
        if datagram.startswith(kind) and len(datagram) == len(kind) + fields.size:
            return message(*fields.unpack_from(datagram, len(kind)))
    return None
