"""Decides whether firewall rules may act on what a container sends to its neighbours. This module does no I/O.

It follows such a packet through the chains as the kernel would, but knows only its bridge and addresses. Any other
condition may or may not hold, so both ways are followed. An engine's own rules accept the packet on every way, whatever
their names and version. So do rules about other traffic, such as that from the outside.
"""

import enum
import ipaddress
import struct
from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import NamedTuple

#: The hooks that a bridged packet passes.
PREROUTING, FORWARD, POSTROUTING = HOOKS = 0, 2, 4
#: The bits of the connection states that such a packet can have.
ESTABLISHED, NEW = 2, 8
#: Docker and Podman leave these chains to the administrator. A rule there counts even if it only logs or counts.
_ADMIN_CHAINS = ("DOCKER-USER", "CNI-ADMIN")
#: These targets of iptables let the packet continue. Any other may stop it.
_PASSIVE_TARGETS = frozenset(
    {b"LOG", b"NFLOG", b"TRACE", b"MARK", b"CONNMARK", b"CT", b"NOTRACK", b"TCPMSS", b"CHECKSUM", b"DSCP", b"TOS"}
)
#: The offset of `match_flags` in struct xt_conntrack_mtinfo1 and its successors, and the flag for --ctstate.
_CONNTRACK_FLAGS, _BY_STATE = 146, 1
#: This flag only says that the rule was written as `-m state`.
_STATE_ALIAS = 1 << 13
_CONNTRACK = struct.Struct("=HHB")  # those flags, the inverted ones, and the first byte of the states
_INTERFACE_NAME_SIZE = 16

#: Whether a condition holds for the packet. None means that it may.
Truth = bool | None
#: The lowest and the highest value that a field of the packet can have.
Bounds = tuple[bytes, bytes]


class BridgedTraffic(NamedTuple):
    """The packets from a container's address to all others of its subnet, on the bridge with this name and index."""

    bridge: str
    bridge_index: int
    source: ipaddress.IPv4Interface | ipaddress.IPv6Interface
    #: The connection states that the packets can have.
    states: tuple[int, ...] = (NEW, ESTABLISHED)

    @property
    def sources(self) -> Bounds:
        return self.source.packed, self.source.packed

    @property
    def destinations(self) -> Bounds:
        return self.source.network.network_address.packed, self.source.network.broadcast_address.packed

    def interface(self, hook: int, *, outgoing: bool) -> Bounds | None:
        """Return the name of the interface that a rule at this hook sees, or None if that is not known."""
        if hook == (PREROUTING if outgoing else POSTROUTING):
            return None
        name = self.bridge.encode().ljust(_INTERFACE_NAME_SIZE, b"\0")
        return name, name


class Action(enum.Enum):
    ACCEPT = enum.auto()
    #: It drops, rejects or diverts the packet.
    BLOCK = enum.auto()
    #: It has no verdict, so the next rule follows.
    CONTINUE = enum.auto()
    JUMP = enum.auto()
    GOTO = enum.auto()
    RETURN = enum.auto()


class MatchedRule(NamedTuple):
    """A rule that matches the packet, or may. `chain` is where a jump or goto leads."""

    is_certain: bool
    action: Action
    chain: str = ""


class _Outcome(enum.Enum):
    AFFECTED = enum.auto()
    ACCEPTED = enum.auto()
    MAY_RETURN = enum.auto()


def may_affect(base_chain: str, steps: Callable[[str], Iterable[MatchedRule]], *, drops_by_default: bool) -> bool:
    """Return whether a base chain may act on the packet. `steps` returns the rules of a chain that may match."""

    @cache
    def follow(chain: str) -> _Outcome:
        may_return = False
        for is_certain, action, target in steps(chain):
            outcome = follow(target) if action in (Action.JUMP, Action.GOTO) else None
            if action is Action.BLOCK or outcome is _Outcome.AFFECTED:
                return _Outcome.AFFECTED
            if action is Action.CONTINUE and chain in _ADMIN_CHAINS:
                return _Outcome.AFFECTED
            returns = action is Action.RETURN or (action is Action.GOTO and outcome is _Outcome.MAY_RETURN)
            may_return = may_return or returns
            if is_certain and (returns or action is Action.ACCEPT or outcome is _Outcome.ACCEPTED):
                return _Outcome.MAY_RETURN if may_return else _Outcome.ACCEPTED
        return _Outcome.MAY_RETURN

    result = follow(base_chain)
    return result is _Outcome.AFFECTED or (result is _Outcome.MAY_RETURN and drops_by_default)


def masked(bounds: Bounds | None, mask: bytes) -> Bounds | None:
    """Return the bounds of a field after a bitwise AND. Those of a range are only known for a prefix's mask."""
    if bounds is None or len(bounds[0]) < len(mask):
        return None
    bits = int.from_bytes(mask)
    cleared = bits ^ ((1 << 8 * len(mask)) - 1)
    if bounds[0] != bounds[1] and cleared & (cleared + 1):
        return None
    low, high = ((int.from_bytes(each[: len(mask)]) & bits).to_bytes(len(mask)) for each in bounds)
    return low, high


def equals(bounds: Bounds | None, value: bytes) -> Truth:
    """Return whether a field begins with this value."""
    if bounds is None or len(bounds[0]) < len(value):
        return None
    low, high = bounds[0][: len(value)], bounds[1][: len(value)]
    if not low <= value <= high:
        return False
    return True if low == high else None


def negated(is_met: Truth, *, when: bool) -> Truth:
    return is_met if is_met is None else is_met != when


def agreed(answers: Sequence[Truth]) -> Truth:
    """Return the answer that holds for all alternatives, or None if they differ or there are none."""
    return answers[0] if len(set(answers)) == 1 else None


def extension_match(name: bytes, data: bytes, states: Sequence[int]) -> Truth:
    """Return whether a match of iptables-extensions(8) holds for a packet in one of these connection states."""
    if name == b"comment":
        return True
    if name == b"conntrack" and len(data) > _CONNTRACK_FLAGS + 4:
        flags, inverted, wanted = _CONNTRACK.unpack_from(data, _CONNTRACK_FLAGS)
        if flags & ~inverted & _BY_STATE:
            is_met = agreed([bool(wanted & state) for state in states])
            return None if is_met and flags & ~_STATE_ALIAS != _BY_STATE else is_met
    if name == b"state" and data:
        return agreed([bool(data[0] & state) for state in states])
    return None


def extension_action(name: bytes) -> Action:
    """Return what a target of iptables-extensions(8) does."""
    return Action.CONTINUE if name in _PASSIVE_TARGETS else Action.BLOCK
