"""How a connection through an egress gateway begins. Pure.

The client's host sends the usual header, with the real destination as the server, and one byte: PATIENT or HURRIED.
The gateway replies with HEARD at once, and with an errno when it knows the outcome. After 0 the stream is the
program's. A reply is its code, the length of its text, and the text.
"""

from __future__ import annotations

from typing import NamedTuple

from appswitch.model.address import ANY
from appswitch.model.service import PeerEndpoint, Service

#: HURRIED: the program's socket does not block, so the gateway may reply by how the destination fared a moment ago.
PATIENT, HURRIED = b"\0", b"\1"
#: Seconds that a hurried connect() waits for a destination.
HURRIED_WAIT = 3.0
HEARD = 255
REPLY_MOST = 2 + 255


class Reply(NamedTuple):
    """`rule`: with EACCES, what forbids it. `size`: its bytes."""

    code: int
    rule: str
    size: int


def row(gateway: PeerEndpoint, destination: bytes, port: int) -> Service:
    """The destination as an instance whose real port is the gateway's: headers are written for instances."""
    return Service(
        destination, port, 0, 0, None, (), ANY, True, "", gateway.address, "", "", 0, 0, 0, epoch=gateway.life
    )


def reply(code: int, rule: str = "") -> bytes:
    text = rule.encode()[: REPLY_MOST - 2]
    return bytes([code, len(text)]) + text


def read_reply(data: bytes) -> Reply | None:
    """None when it is not whole yet."""
    if len(data) < 2 or len(data) < (size := 2 + data[1]):
        return None
    return Reply(data[0], data[2:size].decode(errors="replace"), size)
