"""The part of SOCKS 5 (RFC 1928) that a browser needs: CONNECT, without authentication."""

from __future__ import annotations

import errno
import re
import socket
from collections.abc import Callable
from typing import NamedTuple

_VERSION = 5
_NO_AUTHENTICATION, _NO_METHOD = 0, 0xFF
_CONNECT = 1
_IPV4, _NAME, _IPV6 = 1, 3, 4
_HOST = re.compile(rb"[a-z0-9_.:-]+")

#: A client's first message, and the server's answer to it.
GREETING = bytes([_VERSION, 1, _NO_AUTHENTICATION])
ACCEPTED = bytes([_VERSION, _NO_AUTHENTICATION])

_GENERAL_FAILURE, _COMMAND_NOT_SUPPORTED, _ADDRESS_NOT_SUPPORTED = 1, 7, 8
#: The code of the reply, by the errno of the connect.
_REPLY_CODES = {0: 0, errno.EACCES: 2, errno.ENETUNREACH: 3, errno.EHOSTUNREACH: 4, errno.ECONNREFUSED: 5}

#: Returns exactly that many bytes from the client. Raises OSError if it sends fewer.
Read = Callable[[int], bytes]


class Destination(NamedTuple):
    """Where a client wants to connect. `host` is a lower-case name, or an address without brackets."""

    host: str
    port: int


class Unsupported(Exception):
    """The client has sent something that is not served. It is to get `answer`, which may be empty."""

    def __init__(self, answer: bytes) -> None:
        super().__init__()
        self.answer = answer


def read_greeting(read: Read) -> None:
    """Read a client's first message. Raises Unsupported."""
    if read(1)[0] != _VERSION:  # a page's own request for the proxy's port begins with a letter, or with TLS
        raise Unsupported(b"")
    if _NO_AUTHENTICATION not in read(read(1)[0]):
        raise Unsupported(bytes([_VERSION, _NO_METHOD]))


def read_request(read: Read) -> Destination:
    """Read a client's second message. Raises Unsupported."""
    version, command, _, kind = read(4)
    if version != _VERSION:
        raise Unsupported(b"")
    if kind == _IPV4:
        host = socket.inet_ntop(socket.AF_INET, read(4)).encode()
    elif kind == _IPV6:
        host = socket.inet_ntop(socket.AF_INET6, read(16)).encode()
    elif kind == _NAME:
        host = read(read(1)[0]).lower().removeprefix(b"[").removesuffix(b"]")
    else:
        raise Unsupported(_reply(_ADDRESS_NOT_SUPPORTED))
    port = int.from_bytes(read(2))
    if command != _CONNECT:
        raise Unsupported(_reply(_COMMAND_NOT_SUPPORTED))
    if not _HOST.fullmatch(host):
        raise Unsupported(reply(errno.EHOSTUNREACH))
    return Destination(host.decode(), port)


def reply(error: int) -> bytes:
    """Return the answer to a request whose connect has ended with this errno, or with 0."""
    return _reply(_REPLY_CODES.get(error, _GENERAL_FAILURE))


def _reply(code: int) -> bytes:
    return bytes([_VERSION, code, 0, _IPV4]) + bytes(6)
