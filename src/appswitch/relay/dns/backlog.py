"""Holds the DNS queries of a program that sends them faster than the relay resolves them.

A DNS server would queue them in its socket's buffer. The device has too little room for that, and the program's other
datagrams would wait behind them there. Reading a query costs little, so a long burst is read into memory.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from appswitch.dns.admission import MAX_IN_FLIGHT, QUERIES_PER_TURN, FairQueue, units_of
from appswitch.dns.forward import Stats
from appswitch.linux.events.timers import Callback, Timers
from appswitch.linux.network.vnet import Unfinished
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram

#: A burst counts as long after this many queries for which the device was never empty.
LONG_BURST = 256
#: While a program has a backlog, bursts of up to this many queries still overtake it.
_SHORT_BURST = 2 * QUERIES_PER_TURN
#: The limit for all programs together. One program can use two thirds of it, and further queries are dropped.
MAX_QUERIES = 65536
#: Seconds after which a waiting query is dropped. Its client has given up by then.
MAX_WAIT = 60.0
#: A backlog of this many queries takes about a second to resolve.
_SLOW_BACKLOG = 1024


class QueryBacklog:
    """Calls `resolve` for each query in its turn, and `on_slow` again and again while a backlog is long.

    `resolve` also gets a function to call once the query is answered. While many are not, the others stay here.
    """

    def __init__(
        self,
        timers: Timers,
        stats: Stats,
        resolve: Callable[[RelayProgram, packets.Packet, Callback], None],
        on_slow: Callback,
    ) -> None:
        self._stats = stats
        self._resolve = resolve
        self._on_slow = on_slow
        self._queue = FairQueue(timers, MAX_IN_FLIGHT, MAX_QUERIES, MAX_WAIT)
        self._waiting = Counter[RelayProgram]()

    def postpone(self, program: RelayProgram, packet: packets.Packet, burst: int) -> bool:
        """Take a packet if it has to wait, and return whether it does. `burst` is its position in its burst."""
        waiting = self._waiting[program]
        if burst <= (_SHORT_BURST if waiting else LONG_BURST) or len(packet.payloads) != 1:
            return False
        self._count(program, 1)
        start = partial(self._start, program, packet.raw, packet.offload)
        self._queue.enqueue(program, start, partial(self._drop, program), units_of(packet.raw))
        return True

    def forget(self, program: RelayProgram) -> None:
        """Drop the queries of a program that is no longer served."""
        self._waiting.pop(program, None)
        self._queue.forget(program)

    def _start(self, program: RelayProgram, raw: bytes, offload: Unfinished, on_done: Callback) -> None:
        self._count(program, -1)
        packet = packets.parse(raw, offload)
        assert packet is not None, "it has been parsed before"
        self._resolve(program, packet, on_done)

    def _drop(self, program: RelayProgram) -> None:
        self._count(program, -1)
        self._stats.add("dns_dropped")

    def _count(self, program: RelayProgram, change: int) -> None:
        self._waiting[program] += change
        if self._waiting[program] >= _SLOW_BACKLOG:
            self._on_slow()
