"""Asks other hosts which of their conversations with this process still have an open socket, and answers that.

A query is an ASK whose payload has `MARKER`, a number of 8 bytes, and for each conversation the addresses and ports of
the asker's datagrams. The answer is a TELL with the marker, the number, and a byte for each conversation, which is 0 if
its socket is closed. Gateways ignore the query.
"""

import struct
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import count

from appswitch.linux.events.timers import Timers
from appswitch.model.address import ANY
from appswitch.peer.header.datagram import ASK, Datagram
from appswitch.relay.other_hosts.peer_relays import PeerRelays, RemotePeer

#: Other queries begin with a number that is never this large.
MARKER = b"\xffopen"
_HEAD_SIZE = len(MARKER) + 8
_ENTRY = struct.Struct("!16s16sHH")
#: A query about this many conversations fits into the smallest MTU of IPv6.
MAX_ENTRIES = 30
#: How many queries of one `ask` may be on their way to a host.
_WINDOW = 8
#: How often a query is sent, and the seconds that each attempt waits.
ATTEMPTS = 4
RETRY_INTERVAL = 0.5


def answer(query: bytes, is_open: Callable[[bytes], bool]) -> bytes | None:
    """Return the answer to a query's payload, or None if it is malformed. `is_open` gets the addresses and ports."""
    entries, remainder = divmod(len(query) - _HEAD_SIZE, _ENTRY.size)
    if remainder or not 0 < entries <= MAX_ENTRIES:
        return None
    starts = range(_HEAD_SIZE, len(query), _ENTRY.size)
    return query[:_HEAD_SIZE] + bytes(is_open(query[start : start + _ENTRY.size]) for start in starts)


@dataclass(slots=True)
class _Request:
    """One call of `ask`, and how many of its conversations have no result yet."""

    remaining: int
    on_done: Callable[[], None]


@dataclass(slots=True)
class _Query[T]:
    """A query in flight. `backlog` has the request's further conversations with the same host."""

    request: _Request
    conversations: list[tuple[T, RemotePeer]]
    backlog: deque[tuple[T, RemotePeer]]
    asked_at: float
    attempts: int = 0
    timer: int = 0


class SocketQueries[T]:
    """The queries in flight.

    `on_result` gets a conversation, whether its socket is open (None without an answer), and the time of the query. The
    result is outdated for a conversation that has been used since then.
    """

    def __init__(self, timers: Timers, relays: PeerRelays, on_result: Callable[[T, bool | None, float], None]) -> None:
        self._timers = timers
        self._relays = relays
        self._on_result = on_result
        self._numbers = count(time.monotonic_ns())  # above the previous process's, whose answers may still arrive
        self._queries: dict[tuple[bytes, bytes], _Query[T]] = {}  # by the asked epoch and the start of the payload

    def ask(self, conversations: Iterable[tuple[T, RemotePeer]], on_done: Callable[[], None]) -> None:
        """Ask the peers' hosts about these conversations in this order, and call `on_done` after the last result."""
        backlogs: defaultdict[bytes, deque[tuple[T, RemotePeer]]] = defaultdict(deque)
        for conversation, peer in conversations:
            backlogs[peer.epoch].append((conversation, peer))
        request = _Request(sum(map(len, backlogs.values())), on_done)
        for backlog in backlogs.values():
            for _ in range(_WINDOW):
                self._ask_next(request, backlog)
        if not backlogs:
            on_done()

    def on_answer(self, reply: Datagram) -> None:
        """Handle a TELL. It counts only if it comes from the host that was asked, and is complete."""
        key = reply.sender, reply.payload[:_HEAD_SIZE]
        verdicts = reply.payload[_HEAD_SIZE:]
        if key in self._queries and len(verdicts) == len(self._queries[key].conversations):
            self._finish(self._queries.pop(key), map(bool, verdicts))

    def _ask_next(self, request: _Request, backlog: deque[tuple[T, RemotePeer]]) -> None:
        if not backlog:
            return
        _, peer = backlog[0]
        head = MARKER + next(self._numbers).to_bytes(8)
        conversations = [backlog.popleft() for _ in range(min(MAX_ENTRIES, len(backlog)))]
        self._queries[peer.epoch, head] = _Query(request, conversations, backlog, self._timers.now())
        self._attempt(RemotePeer(peer.address, peer.epoch, ASK, 0, ANY, 0, ANY, 0, ()), head)

    def _attempt(self, relay: RemotePeer, head: bytes) -> None:
        """Send a query. After its last attempt, give up on the host's further conversations too."""
        query = self._queries[relay.epoch, head]
        if query.attempts == ATTEMPTS:
            query.conversations += query.backlog
            query.backlog.clear()
            self._finish(self._queries.pop((relay.epoch, head)), [None] * len(query.conversations))
            return
        query.attempts += 1
        query.timer = self._timers.call_later(RETRY_INTERVAL, partial(self._attempt, relay, head))
        peers = (peer for _, peer in query.conversations)
        entries = (_ENTRY.pack(peer.source, peer.destination, peer.source_port, peer.port) for peer in peers)
        self._relays.send(relay, head + b"".join(entries))

    def _finish(self, query: _Query[T], results: Iterable[bool | None]) -> None:
        self._timers.cancel(query.timer)
        self._ask_next(query.request, query.backlog)
        for (conversation, _), is_open in zip(query.conversations, results, strict=True):
            self._on_result(conversation, is_open, query.asked_at)
        query.request.remaining -= len(query.conversations)
        if not query.request.remaining:
            query.request.on_done()
