"""Which way the datagrams of a conversation go, and back: pure, the clock is handed in.

UDP knows no connections, but one instance must serve a whole conversation, and its answers must find back (RFC 4787
and RFC 7857 are about the same table in a translator). Silence ends none, for a server may have something to say after
hours: conversations are bounded by number. When there are too many, those go first whose sockets have been closed, and
then the longest silent ones.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable
from itertools import islice
from math import inf
from random import Random
from typing import Any, NamedTuple

#: Conversations that one side may have begun at a time, and all together: each takes 0.9 to 1.4 KB.
MOST, ALL = 1024, 131072

_PORTS = 32768, 60999  # ip_local_port_range
_TRIES = 64

Owner = Hashable
Key = bytes
"""Source, destination, source's port, destination's port: as a program sends them (see `packets.key`)."""


class Change(NamedTuple):
    """The (packed) addresses and ports that a datagram goes on with, where they are not those that it came with."""

    source: bytes
    source_port: int
    destination: bytes
    port: int


class Flow:
    """A conversation. `seen`: when something was said last; `ends`: when it is forgotten whatever is said.

    `owner`: who began it; `keys`: under which it is found, by whose datagrams these are, the first one's first. `peer`:
    whatever the caller wants to know of its other end. `due`: datagrams until `offload` is told of it, 0 for never.
    `allowed`: the client, server and port that policy was asked about (`cut`). `pin`: see `affinity`. `checked`: the
    table's version as of which its failing instance had no healthy replacement. `routed`: to an engine's address.
    """

    __slots__ = ("allowed", "checked", "due", "ends", "keys", "owner", "peer", "pin", "routed", "seen")

    def __init__(self, owner: Owner, seen: float, ends: float) -> None:
        self.owner, self.seen, self.ends = owner, seen, ends
        self.keys: list[tuple[Owner, Key]] = []
        self.peer: Any = None
        self.due = self.checked = 0
        self.pin, self.routed = b"", False
        self.allowed: tuple[Any, Any, int] | None = None


class Hop:
    """Where datagrams with one key of one program's go: `to` means something to the caller alone."""

    __slots__ = ("change", "flow", "to")

    def __init__(self, flow: Flow, to: Any, change: Change | None) -> None:
        self.flow, self.to, self.change = flow, to, change


class Flows:
    """All conversations. `ended` is given the `to` of each hop that is forgotten.

    `last_seen` tells when datagrams that do not come here went by last, `forgotten` is given each conversation.
    `is_open` tells whether the socket is still there that sent something with this key.
    """

    def __init__(
        self,
        ended: Callable[[Any], None],
        *,
        most: int = MOST,
        most_of_all: int = ALL,
        last_seen: Callable[[Flow], float] = lambda _: 0.0,
        forgotten: Callable[[Flow], None] = lambda _: None,
        is_open: Callable[[Owner, Key], bool] = lambda owner, key: True,
    ) -> None:
        self._ended, self._most, self._most_of_all = ended, most, most_of_all
        self._last_seen, self._forgotten, self._is_open = last_seen, forgotten, is_open
        self._hops: defaultdict[Owner, dict[Key, Hop]] = defaultdict(dict)
        #: Those by which answers go, under their keys without the port that they come from.
        self._answers: defaultdict[Owner, dict[Key, list[Hop]]] = defaultdict(dict)
        self._begun: defaultdict[Owner, dict[Flow, None]] = defaultdict(dict)
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def all(self) -> list[Flow]:
        return [flow for begun in self._begun.values() for flow in begun]

    def hops(self, owner: Owner) -> dict[Key, Hop]:
        """The hops of one program's datagrams: to be looked at only, and not to be kept after `leave`."""
        return self._hops[owner]

    def find(self, owner: Owner, key: Key, now: float) -> Hop | None:
        """Where this datagram goes."""
        hop = self._hops[owner].get(key)
        if hop is None:
            return None
        if hop.flow.ends <= now:
            self.drop(hop.flow)
            return None
        hop.flow.seen = now
        return hop

    def beside(self, owner: Owner, key: Key) -> Hop | None:
        """Where an answer with this key would go if it came from another port: from that which was asked, say."""
        found = self._answers[owner].get(_any_port(key)) if owner in self._answers else None
        return found[-1] if found else None

    def begin(self, owner: Owner, now: float, lasting: float = inf, most: int | None = None) -> Flow:
        """A new conversation of this owner's, for `lasting` seconds.

        Others go if there are too many: more than `most` of the owner's, if that is given, or too many in all.
        """
        if len(self._begun[owner]) >= (most or self._most):
            self._make_room(owner, now)
        elif self._count >= self._most_of_all:
            self._make_room(max(self._begun, key=lambda each: len(self._begun[each])), now)
        flow = Flow(owner, now, now + lasting)
        self._begun[owner][flow] = None
        self._count += 1
        return flow

    def _make_room(self, owner: Owner, now: float) -> None:
        """Forget an eighth of what it has begun."""
        begun = self._begun[owner]
        for flow in begun:
            if flow.due:
                flow.seen = max(flow.seen, self._last_seen(flow))
        silent = sorted(begun, key=lambda flow: flow.seen)
        closed = (flow for flow in silent if flow.ends <= now or not self._is_open(*flow.keys[0]))
        # To ask for a socket takes some 10 µs: no more are looked at than needed.
        first = list(islice(closed, len(silent) // 8 + 1))
        for flow in list(dict.fromkeys([*first, *silent]))[: len(silent) // 8 + 1]:
            self.drop(flow)

    def lead(
        self, flow: Flow, owner: Owner, key: Key, to: Any, change: Change | None = None, *, answers: bool = False
    ) -> Hop:
        """Have the datagrams of `owner` with this key go there as part of the conversation.

        `answers`: they are such, and may come from other ports, too (`beside`).
        """
        hops = self._hops[owner]
        old = hops.get(key)
        if old is not None:
            self.drop(old.flow)
        hop = hops[key] = Hop(flow, to, change)
        flow.keys.append((owner, key))
        if answers:
            self._answers[owner].setdefault(_any_port(key), []).append(hop)
        return hop

    def drop(self, flow: Flow) -> None:
        """Forget a conversation; the next datagram of it begins another."""
        begun = self._begun[flow.owner]
        if flow in begun:
            del begun[flow]
            self._count -= 1
        if not begun:
            del self._begun[flow.owner]
        self._forgotten(flow)
        for owner, key in flow.keys:
            hop = self._hops[owner].pop(key, None)
            if hop is not None:
                self._unlist(owner, _any_port(key), hop)
                self._ended(hop.to)
        flow.keys = []

    def _unlist(self, owner: Owner, key: Key, hop: Hop) -> None:
        answers = self._answers.get(owner, {})
        listed = answers.get(key, [])
        if hop in listed:
            listed.remove(hop)
            if not listed:
                del answers[key]

    def leave(self, owner: Owner) -> None:
        """Whose datagrams these are has gone, and every conversation with it."""
        for flow in {hop.flow for hop in self._hops[owner].values()} | set(self._begun[owner]):
            self.drop(flow)
        for table in (self._hops, self._answers, self._begun):
            table.pop(owner, None)

    def port_closed(self, owner: Owner, port: int) -> None:
        """Nobody answers from this port of theirs any more: whoever they talked with is free to go elsewhere."""
        ending = port.to_bytes(2, "big")
        for flow in {hop.flow for key, hop in self._hops[owner].items() if key[-4:-2] == ending}:
            self.drop(flow)


def _any_port(key: Key) -> Key:
    """The key without the sender's port."""
    return key[:-4] + key[-2:]


def free_port(wanted: int, taken: Callable[[int], bool], random: Random) -> int:
    """The port under which a client is shown: its own, or another if a twin of it is shown with that already."""
    port = wanted
    for _ in range(_TRIES):
        if not taken(port):
            break
        port = random.randint(*_PORTS)
    return port
