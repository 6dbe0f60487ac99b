"""Records the connected sockets of programs by SO_COOKIE, with the addresses and state that each program sees.

A cookie stays the same across dup, fork and SCM_RIGHTS and is never reused (socket(7)), so no call must be trapped to
follow a socket. Ends are written through to a shared file, from which a restarted worker recovers them and which
`appswitch ps --connections` reads.
"""

import mmap
import os
import struct
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from appswitch.linux.sockets.sockopt import DNS_PORT
from appswitch.linux.storage import reserve
from appswitch.table.connections.end_index import EndIndex
from appswitch.table.connections.option_sets import OptionItems, OptionSets, read_sets
from appswitch.table.connections.option_sets import Options as Options
from appswitch.util.limits.bounded_dict import BoundedDict

#: The kinds of ends: a Unix pair, or TCP, on this host; to the outside; to or from another host; from the outside.
UNIX, TCP, EGRESS, REMOTE, INGRESS = 1, 2, 3, 4, 5
#: A trapped client that is connected straight to a listener of the kernel generator on this host.
KERNEL = 6
KINDS = {UNIX: "unix", TCP: "tcp", EGRESS: "egress", REMOTE: "remote", INGRESS: "ingress", KERNEL: "kernel"}
#: The kinds of ends that are sockets in the host's own network namespace.
HOST_NETWORK_KINDS = (EGRESS, REMOTE, INGRESS, KERNEL)
_SERVER, _CLOSED, _OUTSIDE = 1, 2, 128  # the bits of a record's flags
#: The bits of `SocketRecord.binding`, which are stored among those flags: the program bound the socket; to all
#: addresses; with SO_REUSEADDR; with SO_REUSEPORT. HIDDEN_REUSE means that only the worker has set SO_REUSEADDR.
BOUND, WILDCARD, REUSES_ADDRESS, REUSES_PORT, HIDDEN_REUSE = 4, 8, 16, 32, 64
SHARES_PORT = REUSES_ADDRESS | REUSES_PORT
_FLAGS_OFFSET = 14
_RECORD = struct.Struct("=QIBBHHH16s16sIH6x")  # see `_unpack`
#: The number of an end's options in `OptionSets`, and its position in a record.
_OPTIONS, _OPTIONS_OFFSET = struct.Struct("=I"), 52
#: The same for `SocketRecord.substitute_port`.
_SUBSTITUTE_PORT = struct.Struct("=H")
_SUBSTITUTE_PORT_OFFSET = 56
_COOKIE = struct.Struct("=Q")
#: When the slots are full, the records of closed connections are removed, and the file doubles if necessary.
_INITIAL_SLOTS = 4096
#: The initial size in bytes of the file of ends.
INITIAL_SIZE = _INITIAL_SLOTS * _RECORD.size

#: A program's number, and the local and the peer's address and port that it sees on a connection.
ConnectionNames = tuple[int, tuple[bytes, int], tuple[bytes, int]]


@dataclass(slots=True)
class SocketRecord:
    """One end of a connection, with the addresses and state that its program must see.

    `family` is the one that the program asked for (AF_INET or AF_INET6). `in_progress` means that a non-blocking
    connect() got EINPROGRESS and has not been repeated. `closed` means disconnected by connect(AF_UNSPEC). `options`
    has the socket options that a Unix socket does not support. `to` is the local program that a client is connected to,
    or 0; it is lost when the worker restarts. `slot` is the end's index in the file, or -1. `binding` says how the
    socket holds its port (`trap.addresses.bound_ports`). `leads_outside` marks a client of an outside address whose
    kind may not say so, because its socket is connected to a gateway or the gateway process, or uses its program's VPN.
    Unless `substitute_port` is 0, a server sees that in place of its client's port (`trap.addresses.peer_ports`).
    """

    cookie: int
    program: int
    kind: int
    family: int
    server: bool
    local: tuple[bytes, int]
    peer: tuple[bytes, int]
    in_progress: bool = False
    closed: bool = False
    options: Options = field(default_factory=dict)
    to: int = 0
    slot: int = -1
    binding: int = 0
    leads_outside: bool = False
    substitute_port: int = 0

    @property
    def shown_peer(self) -> tuple[bytes, int]:
        """The peer's address and port as the program sees them."""
        return (self.peer[0], self.substitute_port) if self.substitute_port else self.peer

    @property
    def names(self) -> ConnectionNames:
        return self.program, self.local, self.shown_peer

    @property
    def is_inside_dns(self) -> bool:
        """Whether it is a client at port 53 of the switch or of a program, and not of an outside server."""
        return not self.server and self.peer[1] == DNS_PORT and self.kind != EGRESS and not self.leads_outside


class SocketRecords:
    """The ends that one worker knows, by cookie. A shared file preserves them across the worker's restarts."""

    def __init__(self, path: str, worker: int, live: Callable[[], set[int]]) -> None:
        """Load the file at `path`. When it is full, `live` is called for the cookies of all existing sockets."""
        self._live = live
        self._by_cookie: Final[dict[int, SocketRecord]] = {}
        self._of_other_workers = BoundedDict[int, SocketRecord | None](_INITIAL_SLOTS, evict_all=True)
        self._index: Final = EndIndex(os.path.dirname(path), worker, _RECORD.size)
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._slot_count = max(_INITIAL_SLOTS, os.fstat(self._fd).st_size // _RECORD.size)
        self._map = self._resize(self._slot_count)
        self._free: Final[list[int]] = []
        self._sets: Final = OptionSets(_sets_path(path), self._option_numbers)
        with memoryview(self._map).cast("Q") as words:
            cookies = words[:: _RECORD.size // 8].tolist()
        for slot in range(self._slot_count - 1, -1, -1):
            if cookies[slot] and (end := _unpack(self._map, slot * _RECORD.size, self._sets.by_number)) is not None:
                self._by_cookie[end.cookie] = end
                end.slot = slot
                self._index.add(end.cookie, slot)
            else:
                self._free.append(slot)
        #: The cookies of the servers' ends. An entry may outlive its socket, and its end too.
        self.by_names: Final = {end.names: cookie for cookie, end in sorted(self._by_cookie.items()) if end.server}
        self.get = self._by_cookie.get
        #: The slots that were added only to make sweeps rarer. That many ends are no sign of a peak.
        self.spare_slots = 0

    def add(self, end: SocketRecord, connected: bool = True) -> None:
        """Add an end. Unless `connected`, the file has it as closed until `persist_closed` says otherwise."""
        if not self._free:
            self._free_slots()
        self._by_cookie[end.cookie] = end
        if not self._free:
            return  # the disk is full, so a restarted worker will not know this end
        end.slot = self._free.pop()
        flags = _SERVER if end.server else 0 if connected else _CLOSED
        _RECORD.pack_into(
            self._map,
            end.slot * _RECORD.size,
            end.cookie,
            end.program,
            end.kind,
            end.family,
            flags | end.binding | (_OUTSIDE if end.leads_outside else 0),
            end.local[1],
            end.peer[1],
            end.local[0],
            end.peer[0],
            self._sets.number_of(end.options),
            end.substitute_port,
        )
        self._index.add(end.cookie, end.slot)

    def set_substitute_port(self, end: SocketRecord, port: int) -> None:
        """Set an end's `substitute_port`, also in the file."""
        end.substitute_port = port
        if end.slot >= 0:
            _SUBSTITUTE_PORT.pack_into(self._map, end.slot * _RECORD.size + _SUBSTITUTE_PORT_OFFSET, port)

    def persist_options(self, cookie: int) -> None:
        """Record in the file that an end's options have changed."""
        if (end := self._by_cookie.get(cookie)) is not None and end.slot >= 0:
            _OPTIONS.pack_into(self._map, end.slot * _RECORD.size + _OPTIONS_OFFSET, self._sets.number_of(end.options))

    def _option_numbers(self) -> list[int]:
        with memoryview(self._map).cast("I") as words:
            numbers = words[_OPTIONS_OFFSET // _OPTIONS.size :: _RECORD.size // _OPTIONS.size].tolist()
        return [numbers[end.slot] for end in self if end.slot >= 0]

    def find_passed(self, cookie: int) -> SocketRecord | None:
        """Look up a socket that one of our programs has, and that may have come from another worker's. This caches."""
        if cookie not in self._of_other_workers:
            self._of_other_workers[cookie] = self.find(cookie)
        return self._of_other_workers[cookie]

    def find(self, cookie: int) -> SocketRecord | None:
        """Return a copy of any worker's end."""
        for path, offset in self._index.candidates(cookie):
            with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
                record = os.pread(file.fileno(), _RECORD.size, offset)
                if record.startswith(_COOKIE.pack(cookie)) and (end := _unpack(record, 0, read_sets(_sets_path(path)))):
                    end.in_progress = False
                    return end
        return None

    def latest(self, limit: int) -> Iterator[SocketRecord]:
        """Return at most `limit` of the most recent ends, newest first."""
        return islice(reversed(self._by_cookie.values()), limit)

    def newest(self, programs: set[int]) -> set[int]:
        """Return the cookies of the most recent ends of these programs, at most _INITIAL_SLOTS for each."""
        counts: Counter[int] = Counter()
        cookies = set()
        for end in reversed(self._by_cookie.values()):
            if end.program in programs and counts[end.program] < _INITIAL_SLOTS:
                counts[end.program] += 1
                cookies.add(end.cookie)
        return cookies

    def persist_closed(self, cookie: int, closed: bool = True) -> None:
        """Record in the file whether a restarted worker must treat this end as not connected."""
        end = self._by_cookie.get(cookie)
        if end is not None and end.slot >= 0:
            offset = end.slot * _RECORD.size + _FLAGS_OFFSET
            self._map[offset] = self._map[offset] | _CLOSED if closed else self._map[offset] & ~_CLOSED

    def mark_as_outside(self, cookie: int) -> None:
        """Set an end's `leads_outside`, also in the file."""
        if (end := self._by_cookie.get(cookie)) is not None:
            end.leads_outside = True
            if end.slot >= 0:
                self._map[end.slot * _RECORD.size + _FLAGS_OFFSET] |= _OUTSIDE

    def forget(self, *cookies: int) -> None:
        pop, size = self._by_cookie.pop, _RECORD.size
        slots = [end.slot for cookie in cookies if (end := pop(cookie, None)) is not None and end.slot >= 0]
        for slot in slots:
            _COOKIE.pack_into(self._map, slot * size, 0)
        self._free.extend(slots)
        if len(self.by_names) > 2 * len(self._by_cookie):
            current = {names: cookie for names, cookie in self.by_names.items() if cookie in self._by_cookie}
            self.by_names.clear()
            self.by_names.update(current)

    def __iter__(self) -> Iterator[SocketRecord]:
        return iter(self._by_cookie.values())

    def __len__(self) -> int:
        return len(self._by_cookie)

    def forget_closed(self) -> int:
        """Remove the ends whose sockets no longer exist. Return how many sockets the kernel has listed."""
        live = self._live()
        self.forget(*[cookie for cookie in self._by_cookie if cookie not in live])
        return len(live)

    def _free_slots(self) -> None:
        """Remove closed ends, and double the file if it would soon be full again.

        The kernel also lists other workers' sockets, so the more there are, the less often it must be asked.
        """
        listed = self.forget_closed()
        if len(self._free) < max(self._slot_count, listed) // 2:
            try:
                larger = self._resize(self._slot_count * 2)
            except OSError:
                return
            self._map.close()
            self._map = larger
            if len(self._free) >= self._slot_count // 2:
                self.spare_slots += self._slot_count
            self._free.extend(range(self._slot_count * 2 - 1, self._slot_count - 1, -1))
            self._slot_count *= 2

    def _resize(self, count: int) -> mmap.mmap:
        reserve(self._fd, count * _RECORD.size)
        return mmap.mmap(self._fd, count * _RECORD.size)


def _sets_path(path: str) -> str:
    directory, name = os.path.split(path)
    return os.path.join(directory, f"options-{name}")  # readers take every file named ends-* for one of ends


def read_ends(path: str, *, with_options: bool = False) -> Iterator[SocketRecord]:
    """Yield the ends in a worker's file, including closed ones. Compare the cookies with sock_diag to tell which."""
    with open(path, "rb") as file:
        data = file.read()
    sets = read_sets(_sets_path(path)) if with_options else {}
    for offset in range(0, len(data) - _RECORD.size + 1, _RECORD.size):
        if (end := _unpack(data, offset, sets)) is not None:
            yield end


def read_ends_among(path: str, cookies: set[int]) -> list[SocketRecord]:
    with open(path, "rb") as file:
        data = file.read()
    stored = memoryview(data).cast("Q")[:: _RECORD.size // 8].tolist()
    ends = (_unpack(data, slot * _RECORD.size, {}) for slot, cookie in enumerate(stored) if cookie in cookies)
    return list(filter(None, ends))


def _unpack(data: bytes | mmap.mmap, offset: int, sets: Mapping[int, OptionItems]) -> SocketRecord | None:
    fields = _RECORD.unpack_from(data, offset)
    cookie, program, kind, family, flags, lport, pport, laddr, paddr, number, substitute_port = fields
    if not cookie:
        return None
    server, closed, binding = bool(flags & _SERVER), bool(flags & _CLOSED), flags & ~(_SERVER | _CLOSED | _OUTSIDE)
    local, peer, options = (laddr, lport), (paddr, pport), dict(sets.get(number, ()))
    # A client counts as in progress, because a connect() that was not answered yet will be repeated.
    end = SocketRecord(cookie, program, kind, family, server, local, peer, not server, closed, options, binding=binding)
    end.leads_outside = bool(flags & _OUTSIDE)
    end.substitute_port = substitute_port
    return end
