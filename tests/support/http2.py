"""The first bytes of a client of HTTP/2 without TLS."""

import hpack

DATA, HEADERS, SETTINGS, GOAWAY, WINDOW_UPDATE, CONTINUATION = 0, 1, 4, 7, 8, 9
END_HEADERS, PADDED, PRIORITY = 0x4, 0x8, 0x20


def frame(kind: int, payload: bytes = b"", flags: int = 0, stream: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


#: What a client sends before any request.
OPENING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, b"\0\2\0\0\0\0") + frame(WINDOW_UPDATE, b"\0\1\0\0")
ACK = frame(SETTINGS, flags=1)


def header_block(authority: str, name: str = ":authority") -> bytes:
    return hpack.Encoder().encode([(":method", "GET"), (":scheme", "http"), (":path", "/"), (name, authority)])


def request(authority: str) -> bytes:
    return frame(HEADERS, header_block(authority), END_HEADERS, stream=1)
