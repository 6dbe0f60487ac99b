"""The messages between a worker and its host's relay (the UDP process). Each is a datagram: a kind byte, then fields.

The format needs no version, because an upgrade replaces both processes together.
"""

import struct
from typing import NamedTuple

#: The name of the relay's socket in the run directory.
SOCKET = "udp.sock"
#: Bytes of the ID (`number`) that pairs a query with its answer. It is random, as any local user can send to a worker.
ID_SIZE = 8


class WhoListens(NamedTuple):
    """Asks whether any host has a TCP listener at this address that is not in the table yet. There may be no answer.

    If `destination` is the client's own virtual IP, `own_address` is what it connects to, such as ::1. Else it is zero.
    """

    destination: bytes
    port: int
    number: bytes
    own_address: bytes = bytes(16)


class WhoLacks(NamedTuple):
    """Asks whether another host with this virtual IP lacks the row of a new TCP listener. There may be no answer."""

    vip: bytes
    port: int
    instance: int
    number: bytes


class WithdrawLeases(NamedTuple):
    """Reports a port that has just opened. The relay answers when no other host has a refusal lease for it."""

    vip: bytes
    port: int
    proto: int
    number: bytes


class Bound(NamedTuple):
    """Reports a finished UDP bind(2). `cookie` is the SO_COOKIE."""

    program: int
    cookie: int


class ContainerBound(NamedTuple):
    """Like `Bound`, for a container. The relay answers when the port is open at the engine's address.

    `address` is in table form, and `dual` means that an IPv6 socket also receives IPv4.
    """

    program: int
    cookie: int
    address: bytes
    port: int
    dual: bool
    number: bytes


class DontFragment(NamedTuple):
    """Reports whether a UDP socket's `option`, such as IP_MTU_DISCOVER, forbids fragments from now on."""

    program: int
    cookie: int
    option: int
    is_set: bool


class RelayAnswer(NamedTuple):
    """The relay's answer to the query with this `number`."""

    number: bytes
    yes: bool


Message = WhoListens | WhoLacks | WithdrawLeases | Bound | ContainerBound | DontFragment | RelayAnswer

_FORMATS: dict[type[Message], tuple[bytes, struct.Struct]] = {
    WhoListens: (b"L", struct.Struct(f"!16sH{ID_SIZE}s16s")),
    WhoLacks: (b"K", struct.Struct(f"!16sHQ{ID_SIZE}s")),
    WithdrawLeases: (b"W", struct.Struct(f"!16sHB{ID_SIZE}s")),
    Bound: (b"B", struct.Struct("!QQ")),
    ContainerBound: (b"O", struct.Struct(f"!QQ16sH?{ID_SIZE}s")),
    DontFragment: (b"F", struct.Struct("!QQB?")),
    RelayAnswer: (b"A", struct.Struct(f"!{ID_SIZE}s?")),
}
#: The receive size. It exceeds every message, so that a longer datagram is not truncated to a valid one.
RECEIVE_SIZE = max(len(kind) + fields.size for kind, fields in _FORMATS.values()) + 1


def encode(message: Message) -> bytes:
    kind, fields = _FORMATS[type(message)]
    return kind + fields.pack(*message)


def decode(datagram: bytes) -> Message | None:
    for message, (kind, fields) in _FORMATS.items():
        if datagram.startswith(kind) and len(datagram) == len(kind) + fields.size:
            return message(*fields.unpack_from(datagram, len(kind)))
    return None
