"""Lets the kernel answer the DNS queries that a program repeats, so that a lookup does not wait for the relay.

The eBPF program of `responder.py` sends replies from a map. Each program has its own map, with only the successful
replies that `replies.py` has already sent to it. They become invalid when that cache does (`table/offload_token.py`),
when the host's resolv.conf changes, and when the relay ends. This needs root's switch and a TUN or TAP device.

The relay still answers these queries itself:

- those of containers, and of programs whose user cannot open `/dev/net/tun`;
- those for names that do not exist;
- those for outside names whose addresses rotate, or that share an address with another name that the program looks up;
- those for outside names, if the program is behind a proxy or its allow list is only audited;
- those over TCP or to an IPv6 server;
- those for names of more than about 100 characters, or with an answer of more than 292 bytes.

Any change of a name, a fault, the policy or an allow list discards the replies at once.

The kernel takes over once a program has repeated 64 queries.
"""

import logging
import os
import socket
import sys
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress

from appswitch.dns.forward import Stats
from appswitch.linux import libc
from appswitch.linux.bpf import loader, tcx
from appswitch.linux.bpf.maps import ARRAY, HASH, NO_PREALLOC, BpfMap, MapSpec
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.file_watch import FileWatch
from appswitch.linux.events.timers import Timer
from appswitch.linux.isolation import other_namespace
from appswitch.linux.network import device
from appswitch.relay.dns import responder
from appswitch.relay.dns.recent_answers import FROM_SERVER, FROM_TABLE
from appswitch.relay.program import RelayProgram
from appswitch.table.offload_token import OffloadToken
from appswitch.table.store import Table

#: Seconds for which the kernel uses a reply. This matters if a writer of the table dies before it replaces the token.
LIFETIME = 1.0
#: The replies in one program's map. The relay sends the others.
MAX_REPLIES = 128
#: Seconds between two updates of the counters, while the kernel has replies.
_COUNT_INTERVAL = 0.25
#: The counters that each entry of the map of hits adds to.
_COUNTERS = (FROM_TABLE, FROM_SERVER)

log = logging.getLogger("appswitch.relay")


class _ProgramReplies:
    """One program's map. `link` is the descriptor that keeps its responder attached, or None if attaching failed."""

    def __init__(self, replies: BpfMap, link: Future[int | None]) -> None:
        self._map = replies
        self._link = link
        #: When each key of the map expires at the latest, the earliest first.
        self._expiries: dict[bytes, float] = {}

    def is_attached(self) -> bool:
        return self._link.done() and self._link.result() is not None

    def put(self, query: bytes, value: bytes, now: float) -> bool:
        """Store a reply. Return False if the map is full of unexpired ones. Raises OSError."""
        key = responder.key(query)
        self._expiries.pop(key, None)
        if len(self._expiries) >= MAX_REPLIES:
            oldest = next(iter(self._expiries))
            if self._expiries[oldest] > now:
                return False
            self._map.delete(oldest)
            del self._expiries[oldest]
        self._expiries[key] = now + LIFETIME
        self._map.put(key, value)
        return True

    def close(self) -> None:
        self._link.add_done_callback(self._close_descriptors)

    def _close_descriptors(self, link: Future[int | None]) -> None:
        os.close(self._map.fd)
        if (fd := link.result()) is not None:
            os.close(fd)


class DnsOffload:
    """The replies that the kernel has for all programs."""

    def __init__(self, loop: EventLoop, table: Table, stats: Stats) -> None:
        """Raises OSError if this process cannot use tcx, and RuntimeError if it cannot start a thread."""
        # Attaching takes the kernel about 10 ms, for which other programs' datagrams must not wait.
        self._thread = ThreadPoolExecutor(1, "appswitch-dns")
        self._thread.submit(tcx.check_support).result()
        self._loop = loop
        self._table = table
        self._stats = stats
        self._token = OffloadToken(table.directory)
        self._hits = BpfMap.create(
            "appswitch_hits", MapSpec(ARRAY, key_size=4, value_size=8, max_entries=len(_COUNTERS))
        )
        self._counted_hits = [0] * len(_COUNTERS)
        self._count_timer = Timer(loop, self._count_hits)
        self._last_expiry = 0.0
        self._programs: dict[int, _ProgramReplies] = {}
        self._resolvers_watch: FileWatch | None = None

    def watch_resolvers(self, path: str) -> bool:
        """Invalidate the replies when the host's resolv.conf changes. Return whether it was being watched already.

        Only then may the kernel get a server's reply, because the file may have changed just before this call.
        """
        with suppress(OSError):
            self._resolvers_watch = self._resolvers_watch or FileWatch(self._loop, self.clear)
            if self._resolvers_watch.path == path:
                return True
            self._resolvers_watch.start(path)
        return False

    def put(
        self, program: RelayProgram, query: bytes, reply: bytes, version: int, expires_at: float, *, is_outside: bool
    ) -> bool:
        """Offer the kernel a reply packet that is valid at this version of the table. Return whether it has it now."""
        if len(query) > responder.QUERY_SIZE or len(reply) > responder.REPLY_SIZE:
            return False
        try:
            if (replies := self._programs.get(program.id)) is None:
                replies = self._programs[program.id] = self._start(program)
            if not replies.is_attached():
                return False
            now = time.monotonic()
            counter = _COUNTERS.index(FROM_SERVER if is_outside else FROM_TABLE)
            value = responder.value(reply, self._token.read(), min(expires_at, now + LIFETIME), counter)
            if self._table.version() != version or not replies.put(query, value, now):
                return False
        except OSError:  # out of memory or descriptors
            return False
        self._last_expiry = now + LIFETIME
        if not self._count_timer.pending:
            self._count_timer.start(_COUNT_INTERVAL)
        return True

    def clear(self) -> None:
        """Invalidate the replies of all programs."""
        self._token.replace()

    def detach(self, program: RelayProgram) -> None:
        if (replies := self._programs.pop(program.id, None)) is not None:
            replies.close()

    def close(self) -> None:
        """Release everything. All programs must have been detached."""
        self._thread.shutdown()
        self._count_hits()
        self._count_timer.cancel()
        if self._resolvers_watch is not None:
            self._resolvers_watch.close()
        os.close(self._hits.fd)
        os.close(self._token.fd)

    def _start(self, program: RelayProgram) -> _ProgramReplies:
        """Create the program's map, and start attaching its responder. Raises OSError."""
        spec = MapSpec(HASH, responder.QUERY_SIZE, responder.VALUE.size, MAX_REPLIES, NO_PREALLOC)
        with ExitStack() as on_failure:
            replies = BpfMap.create("appswitch_dns", spec)
            on_failure.callback(os.close, replies.fd)
            tun_fd = os.dup(program.fd)
            on_failure.pop_all()
        code = responder.program(replies.fd, self._token.fd, self._hits.fd, device.LINK_HEADER_SIZE[program.kind])
        return _ProgramReplies(replies, self._thread.submit(_attach, program.name, tun_fd, code))

    def _count_hits(self) -> None:
        if time.monotonic() < self._last_expiry:
            self._count_timer.start(_COUNT_INTERVAL)
        for index, counters in enumerate(_COUNTERS):
            hits = int.from_bytes(self._hits.get(index.to_bytes(4, sys.byteorder)) or b"", sys.byteorder)
            for counter in (*counters, "dns_offloaded"):
                self._stats.add(counter, hits - self._counted_hits[index])
            self._counted_hits[index] = hits


def _attach(program_name: str, tun_fd: int, code: bytes) -> int | None:
    """Attach a responder, and close `tun_fd`. Return the descriptor that keeps it attached, or None on failure.

    The device is found by `tun_fd`, whose holder can answer its queries anyway. So a user cannot pass off another's.
    """
    try:
        with (
            libc.closing_fd(tun_fd),
            libc.closing_fd(loader.load("answers", code, tcx.PROGRAM_TYPE)) as responder_fd,
            other_namespace.of_tun(tun_fd),
        ):
            ifindex = socket.if_nametoindex(device.tun_name(tun_fd))
            return tcx.attach_while_open(responder_fd, ifindex, tcx.EGRESS, "appswitch_dns")
    except OSError as error:
        log.info("all DNS queries of %s go through the relay: %s", program_name, error)
        return None
