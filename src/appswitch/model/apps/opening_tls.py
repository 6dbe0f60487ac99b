"""TLS at an opened port: finds the server name (RFC 6066) in a ClientHello (RFC 8446), which is not encrypted."""

import re

from appswitch.model.apps.opening_http import MAX_HEAD, BadRequest, NoHost

#: The header of a handshake record, and the type of its first message. The zeros stand for any value.
_HELLO_START = b"\x16\x03\0\0\0\x01"
_RECORD_HEADER, _MESSAGE_HEADER, _VERSION_AND_RANDOM = 5, 4, 34
_SERVER_NAME, _HOST_NAME = b"\0\0", b"\0"
_NAME = re.compile(rb"[0-9a-z_.:-]{1,255}")
_UNRECOGNIZED_NAME, _INTERNAL_ERROR = 112, 80
_MALFORMED = "The TLS ClientHello is malformed."


def begins_hello(data: bytes) -> bool:
    """Return whether `data` is, or may become, a ClientHello."""
    if not data.startswith(_HELLO_START[:1]):
        return False
    return all(wanted in (0, byte) for wanted, byte in zip(_HELLO_START, data, strict=False))


def host_of(data: bytes) -> str | None:
    """Return the lower-case server name without a trailing dot, or None if the ClientHello is incomplete.

    Raises NoHost if it names no server, and BadRequest if it is malformed or longer than MAX_HEAD.
    """
    if (hello := _first_message(data[:MAX_HEAD])) is None:
        if len(data) >= MAX_HEAD:
            raise BadRequest(f"The TLS ClientHello is longer than {MAX_HEAD} bytes.")
        return None
    rest = hello[_VERSION_AND_RANDOM:]
    for width in (1, 2, 1):  # the session ID, the cipher suites and the compression methods
        rest = _split(rest, width)[1]
    extensions = _split(rest, 2)[0] if rest else b""
    while extensions:
        kind, (value, extensions) = extensions[:2], _split(extensions[2:], 2)
        if kind == _SERVER_NAME:
            names = _split(value, 2)[0]
            name = _split(names[1:], 2)[0].lower().removesuffix(b".")
            if not (names.startswith(_HOST_NAME) and _NAME.fullmatch(name)):
                raise BadRequest(_MALFORMED)
            return name.decode("ascii")
    raise NoHost("TLS without a server name leads only to your focused application: use NAME.localhost.")


def alert(status: int) -> bytes:
    """Return the fatal alert that takes the place of an HTTP error with this status."""
    return b"\x15\x03\x03\0\x02\x02" + bytes([_UNRECOGNIZED_NAME if status == 404 else _INTERNAL_ERROR])


def _first_message(data: bytes) -> bytes | None:
    """Return the body of the first handshake message, which may span several records, or None if it is incomplete."""
    message, start = bytearray(), 0
    while len(header := data[start : start + _RECORD_HEADER]) == _RECORD_HEADER:
        if not (length := int.from_bytes(header[3:])) or not begins_hello(header):
            raise BadRequest(_MALFORMED)
        start += _RECORD_HEADER + length
        message += data[start - length : start]
        if len(message) >= (end := _MESSAGE_HEADER + int.from_bytes(message[1:_MESSAGE_HEADER])):
            return bytes(message[_MESSAGE_HEADER:end])
    return None


def _split(data: bytes, width: int) -> tuple[bytes, bytes]:
    """Return a vector whose length is in the first `width` bytes, and what follows it. Raises BadRequest if cut off."""
    if (end := width + int.from_bytes(data[:width])) > len(data):
        raise BadRequest(_MALFORMED)
    return data[width:end], data[end:]
