"""The ends of programs' connections, by SO_COOKIE.

A cookie stays the same over dup, fork and SCM_RIGHTS and is never used again (socket(7)), so nothing has to be
trapped to follow a socket. Ends are written through to a shared file: a restarted worker finds them again, and
`appswitch ps --connections` reads them.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from appswitch.linux.storage import reserve

UNIX, TCP, EGRESS, REMOTE, INGRESS = 1, 2, 3, 4, 5
KINDS = {UNIX: "unix", TCP: "tcp", EGRESS: "egress", REMOTE: "remote", INGRESS: "ingress"}
#: Ends that are sockets of the host's own network.
OF_HOST = (EGRESS, REMOTE, INGRESS)
_SERVER, _CLOSED = 1, 2
_FLAGS_AT = 14
_RECORD = struct.Struct("=QIBBHHH16s16s12x")
_COOKIE = struct.Struct("=Q")
_FIRST_SLOTS = 4096
#: Bytes of the file of ends at the beginning.
RESERVED = _FIRST_SLOTS * _RECORD.size

Options = dict[tuple[int, int], bytes]


@dataclass(slots=True)
class End:
    """One end of a connection in a program's hands: what it must be told about itself.

    `family` is what the program made (AF_INET, AF_INET6). `in_progress`: a non-blocking connect() was answered
    EINPROGRESS and not yet asked for again. `closed`: disconnected by connect(AF_UNSPEC). `options`: what was
    set at levels that the Unix socket does not know. `to`: the program of this host that a client was connected to, as
    long as its worker lives; else 0. `slot`: its place in the file of ends, if it has one.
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


class Ends:
    """The ends that one worker knows, by cookie, kept in a shared file over its death."""

    def __init__(self, path: str, live: Callable[[], set[int]]) -> None:
        """`live` tells the cookies of all ends that still exist; asked only when the file is full."""
        self._live = live
        self._by_cookie: Final[dict[int, End]] = {}
        self._of_others: dict[int, End] = {}
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._count = max(_FIRST_SLOTS, os.fstat(self._fd).st_size // _RECORD.size)
        self._map = self._resize(self._count)
        self._free: Final[list[int]] = []
        with memoryview(self._map).cast("Q") as words:
            cookies = words[:: _RECORD.size // 8].tolist()
        for slot in range(self._count - 1, -1, -1):
            if cookies[slot] and (end := _unpack(self._map, slot * _RECORD.size)) is not None:
                self._by_cookie[end.cookie] = end
                end.slot = slot
            else:
                self._free.append(slot)
        self.get = self._by_cookie.get

    def add(self, end: End, connected: bool = True) -> None:
        """One that is not connected yet is so in the file: `note_closed` it otherwise when it is."""
        if not self._free:
            self._make_room()
        self._by_cookie[end.cookie] = end
        if not self._free:
            return  # the disk is full: a worker after this one will not know it
        slot = self._free.pop()
        end.slot = slot
        _RECORD.pack_into(
            self._map,
            slot * _RECORD.size,
            end.cookie,
            end.program,
            end.kind,
            end.family,
            _SERVER if end.server else 0 if connected else _CLOSED,
            end.local[1],
            end.peer[1],
            end.local[0],
            end.peer[0],
        )

    def find(self, cookie: int, paths: Iterable[str]) -> End | None:
        """An end that another worker made and that was passed to a program of ours: looked up in its file, once."""
        end = self._of_others.get(cookie)
        if end is None:
            for path in filter(os.path.exists, paths):
                for found in read_ends(path):
                    if found.cookie == cookie:
                        found.in_progress = False
                        if len(self._of_others) >= _FIRST_SLOTS:
                            self._of_others.clear()
                        end = self._of_others[cookie] = found
        return end

    def latest(self, most: int) -> Iterator[End]:
        """Those that came last, the last first."""
        return islice(reversed(self._by_cookie.values()), most)

    def newest(self, programs: set[int]) -> set[int]:
        """The cookies of the last ends of each of these programs, which may have opened any number."""
        counts: Counter[int] = Counter()
        found = set()
        for end in reversed(self._by_cookie.values()):
            if end.program in programs and counts[end.program] < _FIRST_SLOTS:
                counts[end.program] += 1
                found.add(end.cookie)
        return found

    def note_closed(self, cookie: int, closed: bool = True) -> None:
        """In the file: whether the next worker is to take this end for one that is not connected (any more)."""
        end = self._by_cookie.get(cookie)
        if end is not None and end.slot >= 0:
            at = end.slot * _RECORD.size + _FLAGS_AT
            self._map[at] = self._map[at] | _CLOSED if closed else self._map[at] & ~_CLOSED

    def forget(self, *cookies: int) -> None:
        pop, size = self._by_cookie.pop, _RECORD.size
        slots = [end.slot for cookie in cookies if (end := pop(cookie, None)) is not None and end.slot >= 0]
        for slot in slots:
            _COOKIE.pack_into(self._map, slot * size, 0)
        self._free.extend(slots)

    def __iter__(self) -> Iterator[End]:
        return iter(self._by_cookie.values())

    def __len__(self) -> int:
        return len(self._by_cookie)

    def forget_closed(self) -> None:
        """Those that do not exist any more."""
        live = self._live()
        self.forget(*[cookie for cookie in self._by_cookie if cookie not in live])

    def _make_room(self) -> None:
        self.forget_closed()
        if len(self._free) < self._count // 2:
            try:
                larger = self._resize(self._count * 2)
            except OSError:
                return
            self._map.close()
            self._map = larger
            self._free.extend(range(self._count * 2 - 1, self._count - 1, -1))
            self._count *= 2

    def _resize(self, count: int) -> mmap.mmap:
        reserve(self._fd, count * _RECORD.size)
        return mmap.mmap(self._fd, count * _RECORD.size)


def read_ends(path: str) -> Iterator[End]:
    """The ends in a worker's file, dead ones among them: compare the cookies with sock_diag's."""
    with open(path, "rb") as file:
        data = file.read()
    for at in range(0, len(data) - _RECORD.size + 1, _RECORD.size):
        end = _unpack(data, at)
        if end is not None:
            yield end


def read_ends_among(path: str, cookies: set[int]) -> list[End]:
    """Those of them that have one of these cookies."""
    with open(path, "rb") as file:
        data = file.read()
    stored = memoryview(data).cast("Q")[:: _RECORD.size // 8].tolist()
    found = (_unpack(data, slot * _RECORD.size) for slot, cookie in enumerate(stored) if cookie in cookies)
    return list(filter(None, found))


def _unpack(data: bytes | mmap.mmap, at: int) -> End | None:
    cookie, program, kind, family, flags, lport, pport, laddr, paddr = _RECORD.unpack_from(data, at)
    if not cookie:
        return None
    server, closed = bool(flags & _SERVER), bool(flags & _CLOSED)
    # in progress, for all that is known: a connect() that was not answered yet will be made again
    return End(cookie, program, kind, family, server, (laddr, lport), (paddr, pport), not server, closed)
