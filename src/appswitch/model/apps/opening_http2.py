"""HTTP/2 without TLS (RFC 9113) at an opened port: finds the host in the `:authority` of the first request.

Most gRPC clients send no request until they have the server's SETTINGS frame. The switch *prompts* such a client with
an empty one, which changes no setting. The client acknowledges it, and a server would take that for an error, because
it has not sent the frame. So `without_acknowledgement` removes it.
"""

from collections.abc import Iterator
from typing import NamedTuple

lazy import hpack

from appswitch.model.apps.error_pages import HttpError
from appswitch.model.apps.opening_http import MAX_HEAD, BadRequest, host_in

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FRAME_HEADER = 9
_HEADERS, _SETTINGS, _GOAWAY, _CONTINUATION = 1, 4, 7, 9
_ACK, _END_HEADERS, _PADDED, _PRIORITY = 0x1, 0x4, 0x8, 0x20
_SETTING_SIZE, _PRIORITY_SIZE = 6, 5
_INTERNAL_ERROR = 2
_MALFORMED = "The first request of this HTTP/2 connection is malformed."


class _Frame(NamedTuple):
    kind: int
    flags: int
    payload: bytes
    end: int  # its position in the connection's data


def _encode(kind: int, payload: bytes = b"") -> bytes:
    """Return a frame that has no flags, and concerns the whole connection."""
    return len(payload).to_bytes(3) + bytes([kind]) + bytes(5) + payload


PROMPT = _encode(_SETTINGS)


def begins_connection(data: bytes) -> bool:
    """Return whether a client's data clearly is, or will become, the preface of HTTP/2."""
    return data.startswith(b"PRI *") and _PREFACE.startswith(data[: len(_PREFACE)])


def is_greeting(data: bytes) -> bool:
    """Return whether a server's first data is a SETTINGS frame. Its clients speak first, although it does not wait."""
    return data[:1] == b"\0" and data[3:_FRAME_HEADER] == PROMPT[3:] and int.from_bytes(data[:3]) % _SETTING_SIZE == 0


def host_of(data: bytes, *, is_prompted: bool = False) -> str | None:
    """Return the host of the first request as `opening_http.host_of` does, "" if it has none, or None if incomplete.

    A prompted client's data is also incomplete until it has acknowledged the prompt. Raises BadRequest if the
    request is malformed, or does not end within MAX_HEAD bytes.
    """
    data = data[:MAX_HEAD]
    if (not is_prompted or _acknowledgement(data)) and (block := _first_header_block(data)) is not None:
        return _host_in_block(block)
    if len(data) == MAX_HEAD:
        raise BadRequest(f"This HTTP/2 connection names no host in its first {MAX_HEAD} bytes.", 431)
    return None


def without_acknowledgement(data: bytes) -> tuple[int, bytes]:
    """Return the size of a prompted client's data up to the end of its acknowledgement, and that data without it."""
    if (frame := _acknowledgement(data)) is None:
        return 0, b""
    return frame.end, data[: frame.end - _FRAME_HEADER]


def refusal(error: HttpError) -> bytes:
    """Return the frames that end a connection in place of an HTTP error. They say that no request was processed."""
    return PROMPT + _encode(_GOAWAY, bytes(4) + _INTERNAL_ERROR.to_bytes(4) + f"AppSwitch: {error.text}".encode())


def _frames(data: bytes) -> Iterator[_Frame]:
    """Yield the complete frames that follow the preface."""
    start = len(_PREFACE)
    while (end := start + _FRAME_HEADER + int.from_bytes(data[start : start + 3])) <= len(data):
        yield _Frame(data[start + 3], data[start + 4], data[start + _FRAME_HEADER : end], end)
        start = end


def _acknowledgement(data: bytes) -> _Frame | None:
    settings = (frame for frame in _frames(data) if frame.kind == _SETTINGS)
    return next((frame for frame in settings if frame.flags & _ACK and not frame.payload), None)


def _first_header_block(data: bytes) -> bytes | None:
    """Return the compressed headers of the first request, which may span several frames, or None if incomplete."""
    fragments: list[bytes] = []
    for frame in _frames(data):
        if not fragments and frame.kind != _HEADERS:
            continue
        if fragments and frame.kind != _CONTINUATION:
            raise BadRequest(_MALFORMED)
        fragments.append(frame.payload if fragments else _first_fragment(frame))
        if frame.flags & _END_HEADERS:
            return b"".join(fragments)
    return None


def _first_fragment(frame: _Frame) -> bytes:
    """Return the payload of a HEADERS frame without its padding and priority."""
    start, end = _PRIORITY_SIZE if frame.flags & _PRIORITY else 0, len(frame.payload)
    if frame.flags & _PADDED:
        start, end = start + 1, end - int.from_bytes(frame.payload[:1])
    if start > end:
        raise BadRequest(_MALFORMED)
    return frame.payload[start:end]


def _host_in_block(block: bytes) -> str:
    try:
        headers: dict[object, bytes] = dict(hpack.Decoder().decode(block, raw=True))
    except hpack.HPACKError:
        raise BadRequest(_MALFORMED) from None
    return host_in(headers.get(b":authority") or headers.get(b"host", b"")) or ""
