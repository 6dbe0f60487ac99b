"""Parses the part of SOCKS 5 (RFC 1928) that a browser needs: CONNECT, without authentication."""

import errno
import re
import socket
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


class SocksTarget(NamedTuple):
    """Where a client wants to connect. `host` is a lower-case name, or an address without brackets."""

    host: str
    port: int


class SocksRefusal(Exception):
    """The client has sent something that is not served. It is to get `answer`, which may be empty."""

    def __init__(self, answer: bytes) -> None:
        super().__init__()
        self.answer = answer


def parse_greeting(data: bytes) -> tuple[bytes, bytes] | None:
    """Return the methods in a client's first message and the remaining data, or None for more. Raises SocksRefusal."""
    _check_version(data)
    if len(data) < 2 or len(data) < (end := 2 + data[1]):
        return None
    if _NO_AUTHENTICATION not in data[2:end]:
        raise SocksRefusal(bytes([_VERSION, _NO_METHOD]))
    return data[2:end], data[end:]


def parse_request(data: bytes) -> tuple[SocksTarget, bytes] | None:
    """Like `parse_greeting`, for a client's second message."""
    _check_version(data)
    if len(data) < 5:
        return None
    _, command, _, kind, length = data[:5]
    if command != _CONNECT:
        raise SocksRefusal(_reply(_COMMAND_NOT_SUPPORTED))
    if (end := {_IPV4: 8, _IPV6: 20, _NAME: 5 + length}.get(kind)) is None:
        raise SocksRefusal(_reply(_ADDRESS_NOT_SUPPORTED))
    if len(data) < end + 2:
        return None
    if kind == _NAME:
        host = data[5:end].lower().removeprefix(b"[").removesuffix(b"]")
    else:
        host = socket.inet_ntop(socket.AF_INET if kind == _IPV4 else socket.AF_INET6, data[4:end]).encode()
    if not _HOST.fullmatch(host):
        raise SocksRefusal(reply(errno.EHOSTUNREACH))
    return SocksTarget(host.decode(), int.from_bytes(data[end : end + 2])), data[end + 2 :]


def _check_version(data: bytes) -> None:
    if data and data[0] != _VERSION:  # a page's own request for the proxy's port begins with a letter, or with TLS
        raise SocksRefusal(b"")


def request(to: SocksTarget) -> bytes:
    """Return a client's second message. Raises ValueError if the host is too long."""
    host = to.host.encode()
    return bytes([_VERSION, _CONNECT, 0, _NAME, len(host)]) + host + to.port.to_bytes(2)


def reply(error: int) -> bytes:
    """Return the answer to a request whose connect has ended with this errno, or with 0."""
    return _reply(_REPLY_CODES.get(error, _GENERAL_FAILURE))


def _reply(code: int) -> bytes:
    return bytes([_VERSION, code, 0, _IPV4]) + bytes(6)


#: Says that a connection has been made, although the proxy will answer by itself. Browsers ignore the port in it.
WITHOUT_SERVER = reply(0)[:-1] + b"\1"
