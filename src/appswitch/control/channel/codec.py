"""Encodes the messages between a switch's processes: one JSON object per SOCK_SEQPACKET packet, with `op` and fields.

A field of type `Fd` is sent as an index into the packet's descriptors. Alternatively, a field named `fds` holds all of
them and is not in the JSON. JSON that is too long for a packet is sent in a memfd, as the last descriptor, and the
packet has only `@` and that descriptor's index.
"""

import json
import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar, dataclass_transform

from appswitch.linux.libc import closing_fd
from appswitch.linux.sockets.fd_passing import receive_message, send_with_fds
from appswitch.util.text.annotated import fields_of, map_values

#: A file descriptor in a message. The sender keeps its own; the receiver owns a duplicate.
Fd = Annotated[int, "descriptor"]

#: What `receive_message` reads at once.
_MAX_PACKET_SIZE = 1 << 16
_IN_FILE = b"@"

_BY_OP: dict[str, type[Message]] = {}


class InvalidMessage(ValueError):
    """Raised when a packet cannot be decoded. Its descriptors have been closed."""


class MissingDescriptors(InvalidMessage):
    """Raised when descriptors are missing, because the kernel drops those that would exceed the receiver's limit."""

    #: The message with an empty `fds`, if it can be decoded without descriptors.
    remainder: Message | None = None


@dataclass_transform(eq_default=False)
class Message:
    """The base of all messages. Subclasses become dataclasses without a repr, because some carry secret keys."""

    op: ClassVar[str]

    def __init_subclass__(cls, op: str) -> None:
        assert op not in _BY_OP, op
        cls.op = op
        _BY_OP[op] = dataclass(cls, eq=False, repr=False)


def encode(message: Message) -> tuple[bytes, list[int]]:
    fds: list[int] = list(getattr(message, "fds", ()))

    def encode_value(kind: Any, value: Any) -> Any:
        if kind == Fd:
            fds.append(value)
            return len(fds) - 1
        if fields := fields_of(kind):
            return {
                name: map_values(fields[name], getattr(value, name), encode_value) for name in fields if name != "fds"
            }
        return value.hex() if kind is bytes else value

    kind: Any = type(message)
    document = {"op": message.op} | (encode_value(kind, message) if fields_of(kind) else {})
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode(errors="surrogatepass"), fds


def decode(data: bytes, fds: list[int]) -> Message:
    """Decode a packet, ignoring unknown fields and closing unused `fds`. Raises InvalidMessage if it is malformed."""
    unclaimed = dict(enumerate(fds))

    def decode_fields(kind: Any, document: dict[str, Any]) -> Any:
        present = {name: hint for name, hint in fields_of(kind).items() if name in document}
        return kind(**{name: map_values(hint, document[name], decode_value) for name, hint in present.items()})

    def decode_value(kind: Any, value: Any) -> Any:
        if kind == Fd:
            if value not in unclaimed:
                raise MissingDescriptors(f"only {len(fds)} descriptors arrived")
            return unclaimed.pop(value)
        if kind in (int, str, bool) and not isinstance(value, kind):
            raise TypeError(f"expected {kind.__name__}, got {type(value).__name__}")
        if fields_of(kind):
            return decode_fields(kind, value)
        return bytes.fromhex(value) if kind is bytes else value

    try:
        document = json.loads(data) | {"fds": range(len(fds))}
        message: Message = decode_fields(_BY_OP[document["op"]], document)
        return message
    except (ValueError, TypeError, KeyError) as error:
        unclaimed = dict(enumerate(fds))  # close them all
        if isinstance(error, InvalidMessage):
            raise
        raise InvalidMessage(f"{type(error).__name__}: {error}") from None
    finally:
        for fd in unclaimed.values():
            os.close(fd)


def send(sock: socket.socket, message: Message) -> None:
    send_encoded(sock, *encode(message))


def send_encoded(sock: socket.socket, data: bytes, fds: list[int], flags: int = 0) -> None:
    """Send the result of `encode` as one packet, whatever its length. Raises OSError."""
    if len(data) <= _MAX_PACKET_SIZE:
        send_with_fds(sock, data, fds, flags)
        return
    with open(os.memfd_create("appswitch-message"), "wb") as file:
        file.write(data)
        file.flush()
        send_with_fds(sock, b"%b%d" % (_IN_FILE, len(fds)), [*fds, file.fileno()], flags)


def receive(sock: socket.socket, flags: int = 0) -> Message:
    """Receive one message. Raises BlockingIOError, InvalidMessage, or EOFError if the other process has hung up."""
    try:
        data, fds, is_truncated = receive_message(sock, flags)
    except BlockingIOError:
        raise
    except OSError as error:
        raise EOFError from error
    if not data:
        raise EOFError
    if is_truncated:
        raise _truncation_error(data, fds)
    return decode(_read_file(data, fds) if data.startswith(_IN_FILE) else data, fds)


def _truncation_error(data: bytes, fds: list[int]) -> MissingDescriptors:
    """Close the descriptors of an incomplete message, and return the error for it."""
    for fd in fds:
        os.close(fd)
    error = MissingDescriptors(f"only {len(fds)} descriptors arrived")
    with suppress(InvalidMessage):
        error.remainder = decode(data, [])
    return error


def _read_file(packet: bytes, fds: list[int]) -> bytes:
    """Remove the memfd from `fds`, and return its content. Raises MissingDescriptors, and closes all, without it."""
    if packet != b"%b%d" % (_IN_FILE, len(fds) - 1):
        for fd in fds:
            os.close(fd)
        raise MissingDescriptors(f"only {len(fds)} descriptors arrived")
    with closing_fd(fds.pop()) as fd:
        return os.pread(fd, os.fstat(fd).st_size, 0)
