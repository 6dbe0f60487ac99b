"""Holds the DNS queries of a program that sends them faster than the relay resolves them.

A DNS server would queue them in its socket's buffer. The device has too little room for that, and the program's other
datagrams would wait behind them there. Reading a query costs little, so a long burst is read into memory.
"""

from collections.abc import Callable
from functools import partial

from appswitch.dns.admission import MAX_IN_FLIGHT, QUERIES_PER_TURN, FairQueue, units_of, zones_of
from appswitch.dns.forward import Stats
from appswitch.linux.events.timers import Callback, Timers
from appswitch.linux.network.vnet import Unfinished
from appswitch.relay.packets import packets
from appswitch.relay.program import RelayProgram

#: A burst counts as long after this many queries for which the device was never empty.
LONG_BURST = 128
#: While there is a backlog, bursts of up to this many queries still overtake it.
_SHORT_BURST = 2 * QUERIES_PER_TURN
#: The limit for all programs together. One program can use two thirds of it, and further queries are dropped.
MAX_QUERIES = 65536


class QueryBacklog:
    """Calls `resolve` for each query in its turn. `on_long` is that of `FairQueue`.

    `resolve` also gets a function to call once the query is answered. While many are not, the others stay here.
    """

    def __init__(
        self,
        timers: Timers,
        stats: Stats,
        resolve: Callable[[RelayProgram, packets.Packet, Callback], None],
        on_long: Callback,
    ) -> None:
        self._drop = partial(stats.add, "dns_dropped")
        self._resolve = resolve
        self._queue = FairQueue(timers, MAX_IN_FLIGHT, MAX_QUERIES, on_long)

    def postpone(self, program: RelayProgram, packet: packets.Packet, burst: int) -> bool:
        """Take a packet if it has to wait, and return whether it does. `burst` is its position in its burst."""
        if burst <= (LONG_BURST if self._queue.is_empty() else _SHORT_BURST) or len(packet.payloads) != 1:
            return False
        start = partial(self._start, program, packet.raw, packet.offload)
        self._queue.enqueue(program, start, self._drop, units_of(packet.raw), zones_of(packet.payloads[0]))
        return True

    def forget(self, program: RelayProgram) -> None:
        """Drop the queries of a program that is no longer served."""
        self._queue.forget(program)

    def _start(self, program: RelayProgram, raw: bytes, offload: Unfinished, on_done: Callback) -> None:
        packet = packets.parse(raw, offload)
        assert packet is not None, "it has been parsed before"
        self._resolve(program, packet, on_done)
