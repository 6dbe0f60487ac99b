"""The types that describe a gossip member. Its *incarnation*, a counter that only it raises, orders news about it."""

import enum
import functools
import ipaddress
from dataclasses import dataclass

from appswitch.cluster.gossip.settings import Address

#: The largest accepted incarnation: far more than refutations ever reach, and far below the wrap of a u32.
MAX_INCARNATION = 1 << 31
MAX_NAME = 255
MAX_META = 512


class MemberState(enum.IntEnum):
    """A member's state, numbered as on the wire."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3


class MemberEvent(enum.Enum):
    JOINED = "joined"
    LEFT = "left"
    FAILED = "failed"
    UPDATED = "updated"  # its address or metadata changed


@dataclass(frozen=True, slots=True)
class Member:
    """An immutable snapshot of a member, for users of the gossip."""

    name: str
    address: str
    port: int
    state: MemberState
    incarnation: int
    meta: bytes = b""

    @property
    def reachable(self) -> bool:
        """Whether the member is alive or only suspected."""
        return self.state <= MemberState.SUSPECT


def pack_address(address: str) -> bytes:
    """Return an IP address as 4 or 16 bytes."""
    return ipaddress.ip_address(address).packed


@functools.lru_cache(1 << 14)
def unpack_address(raw: bytes) -> str:
    """Return the canonical text of 4 or 16 bytes (IPv4-mapped becomes IPv4). Raises ValueError for other sizes."""
    parsed = ipaddress.ip_address(raw)
    if isinstance(parsed, ipaddress.IPv6Address) and parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return str(parsed)


@dataclass(slots=True)
class MemberRecord:
    """The protocol's mutable entry for a member. `versions` are the protocol versions that it supports."""

    name: str
    raw_address: bytes  # exactly as the member sent it, because peers compare the bytes
    address: str
    port: int
    meta: bytes
    versions: bytes
    incarnation: int
    state: MemberState
    since: float  # the time of the last state change

    @property
    def endpoint(self) -> Address:
        return (self.address, self.port)

    @property
    def reachable(self) -> bool:
        return self.state <= MemberState.SUSPECT

    def snapshot(self) -> Member:
        return Member(self.name, self.address, self.port, self.state, self.incarnation, self.meta)
