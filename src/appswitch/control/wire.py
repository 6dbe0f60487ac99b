"""The control socket's wire format.

Clients and supervisor: a stream Unix socket; each message is a length (4 bytes, big endian) and a JSON object;
descriptors travel with its first byte (SCM_RIGHTS, unix(7)). One reply for each request, no pipelining.
The switch's own processes use `appswitch.channel` instead.

Pure standard library: `appswitch run` imports it.
"""

from __future__ import annotations

import json
import os
import socket
import struct
from collections.abc import Sequence
from typing import Annotated, Any, ClassVar, Self, dataclass_transform

from appswitch.linux.fd_passing import receive_with_fds, send_with_fds

REQUEST_LIMIT = 1 << 20
#: Some 200 bytes for each service that `appswitch services` lists.
REPLY_LIMIT = 256 << 20
#: Descriptors that may come with one message.
FDS_LIMIT = 16

_LENGTH = struct.Struct("!I")
_CREDENTIALS = struct.Struct("=iII")

Message = dict[str, Any]
#: How every version begins its reply to an unknown `op`.
UNKNOWN_REQUEST = "the switch does not know this request"


@dataclass_transform(kw_only_default=True, eq_default=False)
class ControlRequest:
    """The base of the types in `requests.py`. To mypy they are dataclasses, but `run` need not import that module.

    Only the fields that were set are sent. A field's JSON key is its name without a trailing underscore.
    """

    op: ClassVar[str]
    #: The user whose rights apply. Only the switch's own user may name another.
    on_behalf_of: int | None = None
    #: Whether a query's result is formatted for printing.
    indented: bool = False

    def __init_subclass__(cls, op: str = "") -> None:
        if op:
            cls.op = op

    def __init__(self, **fields: object) -> None:
        vars(self).update(fields)

    def __or__(self, changes: ControlRequest) -> Self:
        """Return a copy in which the fields that are set in `changes` are replaced."""
        return type(self)(**vars(self) | vars(changes))

    def message(self) -> Message:
        return {"op": self.op} | {name.removesuffix("_"): value for name, value in vars(self).items()}


class GetCapabilities(ControlRequest, op="capabilities"): ...


class RegisterProgram(ControlRequest, op="register"):
    """Asks for a program's identity. The first five fields are a `ProgramSpec`, and the last three are root's alone."""

    name: str | None = None
    ip: str | None = None
    hostname: str | None = None
    tags: Sequence[str] | None = None
    options: dict[str, Any] = {}
    argv: Sequence[str] = ()
    user: Annotated[int, (0, 2**32 - 2)] | None = None  # to setresuid(2), the next number means "unchanged"
    pid: int | None = None
    container: Sequence[Any] | None = None


class AttachDescriptors(ControlRequest, op="attach"):
    """Hands over the descriptors of the program that this connection has registered. `fds` counts them by kind."""

    device: dict[str, Any]
    fds: dict[str, int]


class Malformed(ValueError):
    """These bytes are no message of ours."""


class Closed(ConnectionError):
    """The other side has gone."""


def encode(message: Message, limit: int = REQUEST_LIMIT) -> bytes:
    body = json.dumps(message, separators=(",", ":")).encode()
    if len(body) > limit:
        raise Malformed(f"a message of {len(body)} bytes is longer than {limit}")
    return _LENGTH.pack(len(body)) + body


#: How the reply begins to a request that was granted, when the rest is its result and a brace.
_GRANTED = b'{"ok":true,"result":'


def granted(document: str) -> bytes:
    """The reply to a request that was granted, with this JSON as its result."""
    body = b"%b%b}" % (_GRANTED, document.encode())
    if len(body) > REPLY_LIMIT:
        raise Malformed(f"a message of {len(body)} bytes is longer than {REPLY_LIMIT}")
    return _LENGTH.pack(len(body)) + body


def parts(*values: bytes) -> bytes:
    """A reply for the compiled launcher, which reads no JSON: a zero byte, then each value after its length."""
    body = b"\0" + b"".join(_LENGTH.pack(len(value)) + value for value in values)
    return _LENGTH.pack(len(body)) + body


def result(body: bytes) -> str | None:
    """The JSON that such a reply has as its result; None for any other."""
    return body[len(_GRANTED) : -1].decode() if body.startswith(_GRANTED) else None


def decode(body: bytes) -> Message:
    """A message from the bytes after the length; Malformed when they are not one JSON object."""
    try:
        message = json.loads(body)
    except (ValueError, RecursionError):
        raise Malformed("it is not JSON") from None
    if not isinstance(message, dict):
        raise Malformed("it is not a JSON object")
    return message


class Incoming:
    """Bytes and descriptors as they arrive, until they make a message. The descriptors are its own until taken."""

    def __init__(self, limit: int = REQUEST_LIMIT) -> None:
        self._limit = limit
        self._data = bytearray()
        self._fds: list[int] = []

    def receive(self, sock: socket.socket) -> None:
        """Read once. BlockingIOError when nothing is there, Closed at the end, Malformed when there is too much."""
        data, fds = receive_with_fds(sock, max_fds=FDS_LIMIT)
        self._fds += fds
        if not data:
            raise Closed("the connection was closed")
        self._data += data
        if len(self._fds) > FDS_LIMIT:
            raise Malformed(f"more than {FDS_LIMIT} descriptors were attached")

    def take(self) -> tuple[Message, list[int]] | None:
        """The message that has arrived whole, with its descriptors; None when more must come."""
        whole = self.take_body()
        return None if whole is None else (decode(whole[0]), whole[1])

    def take_body(self) -> tuple[bytes, list[int]] | None:
        """The same before it is decoded."""
        if len(self._data) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._data)
        if length > self._limit:
            raise Malformed(f"a message of {length} bytes is longer than {self._limit}")
        end = _LENGTH.size + length
        if len(self._data) < end:
            return None
        with memoryview(self._data) as data:
            body = bytes(data[_LENGTH.size : end])
        del self._data[:end]
        fds, self._fds = self._fds, []
        return body, fds

    def close(self) -> None:
        """Give back the descriptors of a message that never became whole."""
        for fd in self._fds:
            os.close(fd)
        self._fds = []


def send(sock: socket.socket, message: Message, fds: Sequence[int] = (), limit: int = REQUEST_LIMIT) -> None:
    """Send all of a message on a blocking socket; OSError (TimeoutError) when that fails."""
    send_all(sock, encode(message, limit), fds)


def send_all(sock: socket.socket, message: bytes, fds: Sequence[int] = ()) -> None:
    """The same with a message that is encoded already."""
    data = memoryview(message)
    sent = send_with_fds(sock, data, fds) if fds else 0
    if sent < len(data):  # a send of nothing fails when the other side has answered and gone already
        sock.sendall(data[sent:], socket.MSG_NOSIGNAL)


def receive(sock: socket.socket) -> Message:
    """The next reply on a blocking socket; Closed, Malformed, or OSError (TimeoutError)."""
    return decode(receive_body(sock))


def receive_body(sock: socket.socket) -> bytes:
    """The same before it is decoded."""
    incoming = Incoming(REPLY_LIMIT)
    try:
        while (whole := incoming.take_body()) is None:
            incoming.receive(sock)
        return whole[0]
    finally:
        incoming.close()


def credentials(sock: socket.socket) -> tuple[int, int]:
    """(process id, user id) of who connected, or of who listens (SO_PEERCRED, unix(7))."""
    raw = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _ = _CREDENTIALS.unpack(raw)
    return pid, uid
