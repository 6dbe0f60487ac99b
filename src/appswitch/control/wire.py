"""The wire format of the control socket, a Unix stream socket between clients and the switch's supervisor.

Each message is a length (4 bytes, big endian) and a JSON object. Descriptors travel with its first byte (SCM_RIGHTS,
unix(7)). Each request gets one reply, without pipelining. The switch's own processes use `appswitch.control.channel`
instead.

This module uses only the standard library, because `appswitch run` imports it.
"""

import json
import os
import socket
import struct
from collections.abc import Sequence
from typing import Annotated, Any, ClassVar, Self, dataclass_transform

from appswitch.linux.sockets.fd_passing import receive_with_fds, send_with_fds

REQUEST_LIMIT = 1 << 20
#: Replies can be large: `appswitch services` takes about 200 bytes for each service.
REPLY_LIMIT = 256 << 20
#: The maximum number of descriptors in one message.
FDS_LIMIT = 24

_LENGTH = struct.Struct("!I")
_CREDENTIALS = struct.Struct("=iII")

Message = dict[str, Any]
#: The start of every version's error message for an unknown `op`.
UNKNOWN_REQUEST = "the switch does not know this request"


@dataclass_transform(kw_only_default=True, eq_default=False)
class ControlRequest:
    """The base class of requests. mypy treats them as dataclasses, but `run` is spared the import of `dataclasses`.

    Only the fields that were set are sent. A field's JSON key is its name without a trailing underscore.
    """

    op: ClassVar[str]
    #: Whether the request is sent without a check of the switch's release.
    suits_any_release: ClassVar[bool] = False
    #: The user whose rights apply. Only the switch's own user may name another.
    on_behalf_of: int | None = None
    #: Whether a query's result is formatted for printing.
    indented: bool = False

    def __init_subclass__(cls, op: str = "") -> None:
        if op:
            cls.op = op

    def __init__(self, **fields: object) -> None:
        """Set only these fields on the instance. The others show their class's defaults, and are not sent."""
        vars(self).update(fields)

    def __or__(self, changes: ControlRequest) -> Self:
        """Return a copy in which the fields that are set in `changes` are replaced."""
        return type(self)(**vars(self) | vars(changes))

    def message(self) -> Message:
        return {"op": self.op} | {name.removesuffix("_"): value for name, value in vars(self).items()}


class GetRelease(ControlRequest, op="capabilities"):
    """Asks for the switch's version and release number. It is cheap, and leaves the connection open."""

    suits_any_release = True


class RegisterProgram(ControlRequest, op="register"):
    """Asks for a program's identity. The first five fields are a `ProgramSpec`.

    Only root may set `user`, `pid` and `container`.
    """

    name: str | None = None
    ip: str | None = None
    hostname: str | None = None
    tags: Sequence[str] | None = None
    options: dict[str, Any] = {}
    argv: Sequence[str] = ()
    user: Annotated[int, (0, 2**32 - 2)] | None = None  # to setresuid(2), the next number means "unchanged"
    pid: int | None = None
    container: Sequence[Any] | None = None
    known_proxies: Sequence[str] = ()  # the URLs in its environment, without users and passwords
    no_proxy: str = ""  # the value of that variable
    proxy_password: str = ""
    profile: str = ""  # the path of the file that its options come from


class AttachDescriptors(ControlRequest, op="attach"):
    """Hands over the descriptors of the program that this connection has registered. `fds` counts them by kind."""

    device: dict[str, Any]
    fds: dict[str, int]
    peers: Sequence[str] = ()  # those of the registration's `running_names` that are in the program's variables


class MalformedMessage(ValueError):
    """The bytes are not a valid message, or a message exceeds a limit."""


class PeerClosed(ConnectionError):
    """The peer has closed the connection."""


def encode(message: Message, limit: int = REQUEST_LIMIT) -> bytes:
    return _frame(json.dumps(message, separators=(",", ":")).encode(), limit)


def _frame(body: bytes, limit: int) -> bytes:
    if len(body) > limit:
        raise MalformedMessage(f"a message of {len(body)} bytes is longer than {limit}")
    return _LENGTH.pack(len(body)) + body


#: The start of a successful reply that contains only a result. The result and a closing brace follow.
_RESULT_PREFIX = b'{"ok":true,"result":'


def encode_result(document: str) -> bytes:
    """Encode a successful reply whose result is the JSON text `document`."""
    return _frame(b"%b%b}" % (_RESULT_PREFIX, document.encode()), REPLY_LIMIT)


def encode_parts(*values: bytes) -> bytes:
    """Encode a reply for the compiled launcher, which reads no JSON: a zero byte, then length-prefixed values."""
    body = b"\0" + b"".join(_LENGTH.pack(len(value)) + value for value in values)
    return _LENGTH.pack(len(body)) + body


def result_text(body: bytes) -> str | None:
    """Return the JSON text of the result in a reply from `encode_result`, or None for any other reply."""
    return body[len(_RESULT_PREFIX) : -1].decode() if body.startswith(_RESULT_PREFIX) else None


def decode(body: bytes) -> Message:
    """Decode the bytes after the length. Raises MalformedMessage if they are not one JSON object."""
    try:
        message = json.loads(body)
    except ValueError, RecursionError:
        raise MalformedMessage("it is not JSON") from None
    if not isinstance(message, dict):
        raise MalformedMessage("it is not a JSON object")
    return message


class MessageReader:
    """Buffers received bytes and descriptors until a message is complete. It owns the descriptors until `take`."""

    def __init__(self, limit: int = REQUEST_LIMIT) -> None:
        self._limit = limit
        self._data = bytearray()
        self._fds: list[int] = []

    @property
    def fds(self) -> Sequence[int]:
        return self._fds

    def receive(self, sock: socket.socket, max_fds: int = FDS_LIMIT) -> None:
        """Read once. Raises BlockingIOError without data, PeerClosed at EOF, MalformedMessage for too many fds."""
        data, fds = receive_with_fds(sock, max_fds=max_fds)
        self._fds += fds
        if not data:
            raise PeerClosed("the connection was closed")
        self._data += data
        if len(self._fds) > FDS_LIMIT:
            raise MalformedMessage(f"more than {FDS_LIMIT} descriptors were attached")

    def take(self) -> tuple[Message, list[int]] | None:
        """Remove and return the next message with its descriptors, or None if it is incomplete."""
        if (complete := self.take_body()) is None:
            return None
        body, self._fds = complete  # they stay with the reader if the message is malformed
        return decode(body), self.take_fds()

    def take_body(self) -> tuple[bytes, list[int]] | None:
        """Like `take`, but do not decode the message."""
        if len(self._data) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(self._data)
        if length > self._limit:
            raise MalformedMessage(f"a message of {length} bytes is longer than {self._limit}")
        end = _LENGTH.size + length
        if len(self._data) < end:
            return None
        with memoryview(self._data) as data:
            body = bytes(data[_LENGTH.size : end])
        del self._data[:end]
        fds, self._fds = self._fds, []
        return body, fds

    def take_fds(self) -> list[int]:
        """Remove and return the descriptors of an incomplete or malformed message."""
        fds, self._fds = self._fds, []
        return fds

    def close(self) -> None:
        for fd in self.take_fds():
            os.close(fd)


def send(sock: socket.socket, message: Message, fds: Sequence[int] = (), limit: int = REQUEST_LIMIT) -> None:
    """Send a message on a blocking socket. Raises OSError, such as TimeoutError, if that fails."""
    send_all(sock, encode(message, limit), fds)


def send_all(sock: socket.socket, message: bytes, fds: Sequence[int] = ()) -> None:
    """Like `send`, for a message that is already encoded."""
    data = memoryview(message)
    sent = send_with_fds(sock, data, fds) if fds else 0
    if sent < len(data):  # an empty send would fail if the peer has already replied and closed
        sock.sendall(data[sent:], socket.MSG_NOSIGNAL)


def receive(sock: socket.socket) -> Message:
    """Receive the next reply on a blocking socket. Raises PeerClosed, MalformedMessage or OSError."""
    return decode(receive_body(sock))


def receive_body(sock: socket.socket) -> bytes:
    """Like `receive`, but do not decode the reply."""
    reader = MessageReader(REPLY_LIMIT)
    try:
        while (complete := reader.take_body()) is None:
            reader.receive(sock)
        return complete[0]
    finally:
        reader.close()


def peer_credentials(sock: socket.socket) -> tuple[int, int]:
    """Return the PID and UID of the socket's peer (SO_PEERCRED, unix(7))."""
    raw = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, _ = _CREDENTIALS.unpack(raw)
    return pid, uid
