"""Synchronizes two members by comparing digests (digest.py) and sending only the differences, not full states.

One tree covers all live members and the versions of the delegate's (the application's) state. Dead members are left
out, because each member forgets them at a different time. A member that is live on one side and dead on the other shows
up as a difference, and both sides then send their entry for it.
"""

import random
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from appswitch.cluster.gossip import sync_messages
from appswitch.cluster.gossip.digest import SALT_SIZE, Comparison, NodeAnswer, Tree, VersionedItem
from appswitch.cluster.gossip.effect import MergeState, PeerVersions
from appswitch.cluster.gossip.member_states import Roster
from appswitch.cluster.gossip.outbox import Outbox
from appswitch.cluster.gossip.settings import Address, GossipLimits
from appswitch.cluster.gossip.sync_messages import Compare, Compared, Fetch, Fetched, Swap, Swapped, SyncMessage
from appswitch.cluster.gossip.wire import malformed

_MEMBER, _DELEGATE = 0, 1  # the realms (namespaces) of the tree's items
_VERSION = struct.Struct("!IB")  # incarnation, state


class VersionedState(Protocol):
    """The delegate's state as named parts, each with a version of at most 32 bytes."""

    def versions(self) -> Mapping[str, bytes]:
        """Return the version of every part."""

    def part(self, wanted: Mapping[str, bytes]) -> bytes:
        """Return the parts that are newer here than the `wanted` versions, encoded for a peer's `merge_state`."""

    def on_peer_versions(self, versions: Mapping[str, bytes]) -> None:
        """Handle a peer's versions that differ from the local ones. They may be older, newer or unknown here."""

    def checksum(self) -> int:
        """Return the XOR of `checksums.of_part` over `versions`. It is read for each probe, so it must be cheap."""

    def recent_update(self, difference: int) -> bytes | None:
        """Return the recent broadcast that changed the checksum by this difference, if there is one."""


@dataclass(frozen=True, slots=True)
class SyncRequest:
    """A sync that this member started. Its next `question` is None if so much differs that full states are needed."""

    to: Address
    question: Compare | Swap | Fetch | None
    comparison: Comparison | None = None


@dataclass(eq=False, repr=False)
class Sync:
    """Both sides of a sync. Methods raise Rejected if the peer's message is invalid."""

    _roster: Roster
    _outbox: Outbox
    _versioned_state: VersionedState
    _rng: random.Random
    _limits: GossipLimits

    # The initiator

    def compare(self, to: Address) -> SyncRequest:
        """Start a comparison of everything."""
        salt = self._rng.randbytes(SALT_SIZE)
        comparison = Comparison(self._tree(salt))
        return SyncRequest(to, Compare(salt, tuple(comparison.question())), comparison)

    def fetch(self, to: Address, wanted: Mapping[str, bytes]) -> SyncRequest:
        """Request the delegate's state that is newer than these versions. Raises ValueError for more than 256."""
        if len(wanted) > sync_messages.MAX_FETCH:
            raise ValueError(f"a fetch of {len(wanted)}: at most {sync_messages.MAX_FETCH}")
        return SyncRequest(to, Fetch(wanted))

    def swap_member(self, to: Address, name: str) -> SyncRequest:
        """Send our entry of one member, and request the peer's."""
        return SyncRequest(to, Swap(self._roster.entries([name]), (name,), {}))

    def on_answer(self, request: SyncRequest, answer: bytes, now: float) -> SyncRequest | None:
        """Handle an answer. Return the next request, or None if the sync is complete."""
        match request.question, self._decode(answer):
            case Compare(salt), Compared(nodes) if request.comparison is not None:
                return self._on_compared(request.to, request.comparison, salt, nodes)
            case Swap(), Swapped(members):
                self._roster.check_versions(members)
                self._roster.merge(members, now)
            case Fetch(), Fetched(state):
                self._outbox.effects.append(MergeState(state, join=False))
            case _:
                raise malformed("an answer to something else")
        return None

    def _on_compared(
        self, to: Address, comparison: Comparison, salt: bytes, nodes: Sequence[NodeAnswer]
    ) -> SyncRequest | None:
        comparison.on_answer(nodes)
        if comparison.is_too_large:
            return SyncRequest(to, None)
        if question := comparison.question():
            return SyncRequest(to, Compare(salt, tuple(question)), comparison)
        names = [name for realm, name in comparison.differing if realm == _MEMBER]
        delegate_items = {name: pair for (realm, name), pair in comparison.differing.items() if realm == _DELEGATE}
        ours = {name: version for name, (version, _) in delegate_items.items() if version is not None}
        theirs = {name: version for name, (_, version) in delegate_items.items() if version is not None}
        self._report_versions(theirs)
        if names or ours:
            return SyncRequest(to, Swap(self._roster.entries(names), tuple(names), ours))
        return None

    # The responder

    def answer(self, question: bytes, now: float) -> SyncMessage:
        match self._decode(question):
            case Compare(salt, nodes):
                tree = self._tree(salt)
                return Compared(tuple(tree.answer(prefix, digest) for prefix, digest in nodes))
            case Swap(members, wanted, versions):
                self._roster.check_versions(members)
                self._roster.merge(members, now)
                self._report_versions(versions)
                return Swapped(self._roster.entries(wanted))
            case Fetch(wanted):
                self._report_versions(wanted)
                return Fetched(self._versioned_state.part(wanted))
            case _:
                raise malformed("an answer to nothing")

    def _decode(self, data: bytes) -> SyncMessage:
        return sync_messages.decode(data, max_items=2 * self._limits.members, max_state_size=self._limits.stream)

    def _report_versions(self, versions: Mapping[str, bytes]) -> None:
        if versions:
            self._outbox.effects.append(PeerVersions(versions))

    def _tree(self, salt: bytes) -> Tree:
        members = [
            VersionedItem(_MEMBER, record.name, _VERSION.pack(record.incarnation, record.state))
            for record in self._roster.records.values()
            if record.reachable
        ]
        parts = [VersionedItem(_DELEGATE, name, version) for name, version in self._versioned_state.versions().items()]
        return Tree(salt, members + parts)
