"""A valid datagram header, and the keys that sign it."""

from appswitch.peer.header import datagram
from appswitch.peer.header.datagram import Datagram
from appswitch.peer.header.keys import KeyRing

RING = KeyRing([b"k" * 32])
LIFE = b"the life"
GOOD = Datagram(
    *(datagram.DATA, 0x10, LIFE, b"a sender", 1, 7 << 24, bytes(16), b"\xff" * 16, 1000, 53000),
    *((("group", "1"), ("tier", "web")), b"payload"),
)
