"""What the gossip's logic (core.py) asks node.py to do, in order: send data, or notify the application ("delegate")."""

from collections.abc import Mapping
from dataclasses import dataclass

from appswitch.cluster.gossip.member import Member, MemberEvent
from appswitch.cluster.gossip.settings import Address


@dataclass(frozen=True, slots=True)
class SendDatagram:
    data: bytes
    to: Address


@dataclass(frozen=True, slots=True)
class Stream:
    """Connect by TCP, send `data`, read one message and pass it to `Core.stream_done`, all before `deadline`."""

    id: int
    to: Address
    data: bytes
    deadline: float


@dataclass(frozen=True, slots=True)
class MemberChanged:
    member: Member
    event: MemberEvent


@dataclass(frozen=True, slots=True)
class UserMessage:
    payload: bytes


@dataclass(frozen=True, slots=True)
class MergeState:
    """Deliver a peer's user state to the delegate."""

    state: bytes
    join: bool


@dataclass(frozen=True, slots=True)
class PeerVersions:
    """Notify the delegate that a peer has these versions of its state, which differ from the local ones."""

    versions: Mapping[str, bytes]


Effect = SendDatagram | Stream | MemberChanged | UserMessage | MergeState | PeerVersions
