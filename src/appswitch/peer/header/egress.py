"""The handshake of a TCP connection through an egress gateway, which connects programs to the outside. No I/O.

The client's host sends the usual header (connection.py) with the real destination as the server, and then one byte:
BLOCKING or NONBLOCKING. The gateway replies with ACKNOWLEDGED immediately, and with an errno when it knows the outcome.
After errno 0, the stream belongs to the program. A reply is its code, the length of its text, and the text.
"""

from typing import NamedTuple

from appswitch.model.address import ANY
from appswitch.model.service import PeerEndpoint, Service

#: The mode of the program's socket. For NONBLOCKING, the gateway may reply from the destination's recent outcome.
BLOCKING, NONBLOCKING = b"\0", b"\1"
#: Seconds that a non-blocking connect() waits for a destination.
NONBLOCKING_WAIT = 3.0
#: A reply code that is no errno.
ACKNOWLEDGED = 255
MAX_REPLY = 2 + 255


class GatewayReply(NamedTuple):
    """A gateway's reply of `size` bytes. If `code` is EACCES, `rule` names the rule that denies the connection."""

    code: int
    rule: str
    size: int


def row(gateway: PeerEndpoint, destination: bytes, port: int) -> Service:
    """Return a stand-in service row for a header: only its address, ports and `epoch` (the replay guard) matter."""
    return Service(
        destination, port, 0, 0, None, (), ANY, True, "", gateway.address, "", "", 0, 0, 0, epoch=gateway.incarnation
    )


def reply(code: int, rule: str = "") -> bytes:
    text = rule.encode()[: MAX_REPLY - 2]
    return bytes([code, len(text)]) + text


def read_reply(data: bytes) -> GatewayReply | None:
    """Parse the reply at the start of `data`. Return None if it is incomplete."""
    if len(data) < 2 or len(data) < (size := 2 + data[1]):
        return None
    return GatewayReply(data[0], data[2:size].decode(errors="replace"), size)
