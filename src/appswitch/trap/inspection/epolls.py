"""Finds the epolls in which a program's socket is registered, and moves the registrations to a replacement socket.

This is the only reason why epoll_create() is trapped. After one, the process's descriptors are scanned for epolls, and
kcmp(2) then tells whether an epoll contains a given socket. An epoll is identified by (process, descriptor number).
For example, a client adds its new socket 7 to its epoll 3, and then connects to another host.

1. The worker puts a socket of the host at descriptor 7 (`transports.attempt`). The kernel identifies a registration by
   both the file and the number, so the epoll still watches the old socket, and reports no event of the new socket.
2. `move` asks `containing` for the epolls that have the old socket. The client has created an epoll since the last
   scan, so its descriptors are listed in /proc, which finds epoll 3. kcmp(2) confirms that it has the socket.
3. The epoll's fdinfo file gives the registration's events and user data.
4. The worker takes a copy of the epoll. epoll_ctl() takes the number from its caller's descriptors, so the worker
   briefly puts the new socket at its own descriptor 7, and adds it. It deletes the old registration in the same way,
   and restores its own descriptor 7 (`linux.process.epoll`).
5. The worker closes the old socket, and answers the connect(). The client gets its events with the same user data.

The client's next connect skips the listing in step 2, unless the program has called epoll_create() again.

A process that was costly to scan gets a census (epoll_census.py), which replaces most of its later scans. One with
many descriptors is first probed (epoll_probe.py), because most programs register a socket only after connect().

Root's switch avoids most of this with the subclass in epolls_by_reader.py, and `--trap-epoll` with epoll_records.py.

Where the search would take too long, the connection stays TCP. This happens in a process that has hundreds of file
descriptors and keeps creating epolls. Without the epoll reader, it also happens in these cases:

- The socket is in an epoll with about 200 sockets or more.
- The process has more than 16 epolls.
- The process has an epoll and 1,024 file descriptors.
"""

import _socket
import fcntl
import os
from collections.abc import Callable

from appswitch.linux import features
from appswitch.linux.arch import NUMBERS
from appswitch.linux.bpf.epoll_reader.reader import Registration
from appswitch.linux.libc import closing_fd
from appswitch.linux.process import epoll, namespace_processes, pidfd, procfs
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving.slow_paths import EPOLL_SEARCH, EPOLLS
from appswitch.trap.inspection import epoll_probe
from appswitch.trap.inspection.epoll_census import EpollCensus
from appswitch.trap.inspection.epoll_records import EpollRecords
from appswitch.trap.slow_paths import SlowPaths

#: The maximum number of cached processes, of cached large epolls, and of remembered creators.
MAX_CACHED = 512
#: A process with more epolls than this gets TCP instead of a Unix pair, so that no registration needs to move.
MAX_EPOLLS_SEARCHED = 16
#: With more epolls than this, checking them doubles the cost of a connect.
MANY_EPOLLS = 64
_MAX_EPOLLS_ACROSS_PROCESSES, _NO_LIMIT = 256, 1 << 30
#: An epoll counts as large if its fdinfo exceeds EPOLL_LARGE bytes (about 200 registrations). Reading it costs 2 µs per
#: item, and blocks the program's threads. So it is not read again for one connect for each _BYTES_PER_SKIP.
EPOLL_LARGE, _BYTES_PER_SKIP = 16_000, 62
#: Likewise, a scan of many descriptors in a process, or in its program, is not repeated for one connect for each
#: _DESCRIPTORS_PER_SKIP beyond those numbers.
MANY_DESCRIPTORS, _MANY_IN_PROGRAM, _DESCRIPTORS_PER_SKIP = 256, 1024, 16
#: kcmp(2) walks through a whole epoll. A process with this many descriptors gets TCP, which then costs less.
CROWDED = 1024
#: A process with more epolls than this gets no census, because the kernel keeps all marks in one list.
_MAX_MARKED = 256
_CREATE_CALLS = {number for name, number in NUMBERS.items() if name.startswith("epoll_create")}

#: All registrations of a socket at one moment.
Reading = tuple[Registration, ...]


class Epolls:
    """The epolls of one program.

    `group` returns the process of a thread. `fdinfo` returns a cached fdinfo file, given a thread and a number.
    """

    __slots__ = ("_censuses", "_created", "_creators", "_fdinfo", "_group", "_known", "_large", "_round", "_scan_skips",
                 "allows_skips", "may_probe", "records", "slow_paths")  # fmt: skip

    def __init__(
        self,
        group: Callable[[int], int],
        fdinfo: Callable[[int, int], int],
        slow_paths: SlowPaths | None = None,
        records: EpollRecords | None = None,
    ) -> None:
        self._group, self._fdinfo = group, fdinfo
        self.slow_paths = slow_paths or SlowPaths()
        self.records = records or EpollRecords(list, is_enabled=False)
        self.allows_skips = not features.left_out(features.EPOLL_SKIPS)
        self.may_probe = not features.left_out(features.EPOLL_PROBE)
        self._created = 0  # the number of epoll_create() calls so far
        #: The threads whose epoll_create() the kernel may not have executed yet, so that a scan would miss the epoll.
        self._creators: dict[int, None] = {}
        self._round = 0  # advances when such a call begins, and again when it is known to have ended
        self._censuses: dict[int, EpollCensus] = {}  # by process
        #: For each process: `_round` at its last scan, and the epolls found.
        self._known: dict[int, tuple[int, list[tuple[int, int]]]] = {}
        self._large: dict[tuple[int, int], int] = {}  # the remaining skips of each large epoll
        self._scan_skips: dict[int, int] = {}  # the remaining skips of each process that is costly to scan

    @property
    def any(self) -> bool:
        """Whether the program has created an epoll."""
        return self._round > 0

    def on_create(self, tid: int | None = None) -> None:
        """Note that a thread is creating an epoll, or that some may exist, so that the processes are scanned again."""
        self._created += 1
        self._round += 1
        if len(self._creators) >= MAX_CACHED:
            self._drop_finished_creators()
        if tid is not None:
            self._creators[tid] = None

    def _drop_finished_creators(self) -> None:
        for tid in [tid for tid in self._creators if not _may_be_creating(tid)]:
            self._drop_creator(tid)

    def _drop_creator(self, tid: int) -> None:
        del self._creators[tid]
        self._round += 1

    def forget(self, process: int) -> None:
        """Drop the cache entry of a process that has exited, because its pid may be reused."""
        self._known.pop(process, None)
        self._scan_skips.pop(process, None)
        self._censuses.pop(process, None)

    def containing(
        self, call: Call, number: int, ours: int, limit: int = _NO_LIMIT, *, may_skip: bool = False
    ) -> list[tuple[int, int]] | None:
        """Return (thread, number) of each epoll that has the caller's socket `number`, of which `ours` is a copy.

        Returns None if there are more than `limit` epolls to search, or, with `may_skip`, if a costly scan is due.
        """
        if not self._round:
            return []
        group = self._group(call.tid)
        if call.tid in self._creators:
            self._drop_creator(call.tid)
        if group in self._censuses:
            scanned_round, _ = self._known[group]
            if scanned_round != self._round:
                self.refresh(call.tid, number, ours)
        scanned_round, candidates = self._known.get(group, (0, []))
        previous, rescanned = candidates, scanned_round != self._round
        if rescanned:
            if may_skip and self._should_skip_scan(group):
                return None
            if len(self._known) > MAX_CACHED:
                self._known.clear()
                self._scan_skips.clear()
                self._censuses.clear()
            candidates, is_costly = self._scan(call, [group])
            self.remember(call.tid, candidates, is_costly)
        if len(candidates) > limit:
            return None
        if not rescanned or set(previous) <= set(candidates):
            matches, gone = self._search(call, candidates, number, ours)
            if rescanned or not gone:
                return matches
            if group in self._censuses and self.refresh(call.tid, number, ours):
                _, candidates = self._known[group]
                matches, _ = self._search(call, candidates, number, ours)
                return matches
        # An epoll was closed or renumbered. Another process may have it through fork() or SCM_RIGHTS.
        if not rescanned and may_skip and self._should_skip_scan(group):
            return None
        candidates, is_costly = self._scan(call, [group, *self._other_processes(call.tid)])
        if len(candidates) > _MAX_EPOLLS_ACROSS_PROCESSES:
            return None
        matches, _ = self._search(call, candidates, number, ours)
        relevant = [location for location in candidates if location[0] == group or location in matches]
        self.remember(call.tid, relevant, is_costly)
        return matches

    def remember(self, tid: int, epolls: list[tuple[int, int]], is_costly: bool) -> None:
        """Store the result of a scan for the thread's process, and take a census if any of its scans was costly."""
        group = self._group(tid)
        self._known[group] = self._round, epolls
        if (self._censuses.pop(group, None) or is_costly) and len(epolls) <= _MAX_MARKED:
            own = [n for pid, n in epolls if pid == group]
            is_complete = len(own) == len(epolls) and not self._creators
            self._censuses[group] = EpollCensus(tid, own, self._created if is_complete else None)

    def refresh(self, tid: int, number: int, ours: int) -> bool:
        """Update the epolls of the thread's process from its census, and return whether that makes a scan needless."""
        group = self._group(tid)
        census = self._censuses[group]
        is_complete, freed = census.update(tid, number, ours, self._created)
        if is_complete:
            self._creators.clear()
            self._known[group] = self._round, [(group, n) for n in census.marks]
            if len(census.marks) > _MAX_MARKED:
                del self._censuses[group]
        else:
            self._drop_finished_creators()  # before the scan, which must see their epolls
            scanned_round, epolls = self._known[group]
            # A destroyed epoll need not be looked for in other processes.
            self._known[group] = scanned_round, [(pid, n) for pid, n in epolls if pid != group or n not in freed]
        return is_complete

    def is_alone(self, tid: int) -> bool:
        """Return whether the thread's process is the only one, so that no other can have an epoll that it closed."""
        return not self._other_processes(tid)

    def _other_processes(self, tid: int) -> list[int]:
        group = self._group(tid)
        return [pid for pid in namespace_processes.of(procfs.network_namespace(tid)) if pid != group]

    def _scan(self, call: Call, processes: list[int]) -> tuple[list[tuple[int, int]], bool]:
        """Return the epolls of these processes and whether that was costly, and charge the cost to the caller's."""
        group = self._group(call.tid)
        links = {pid: procfs.links(call.tid if pid == group else pid) for pid in processes}
        total = sum(map(len, links.values()))
        excess = max(0, len(links[group]) - MANY_DESCRIPTORS, total - _MANY_IN_PROGRAM)
        self._scan_skips[group] = excess // _DESCRIPTORS_PER_SKIP if self.allows_skips else 0
        if total >= CROWDED:
            self.slow_paths.note(EPOLL_SEARCH)
        epolls = [(pid, n) for pid in processes for n, link in links[pid].items() if link == epoll.EVENTPOLL]
        return epolls, total > MANY_DESCRIPTORS

    def _should_skip_scan(self, process: int) -> bool:
        if skips := self._scan_skips.get(process, 0):
            self._scan_skips[process] = skips - 1
        return skips > 0

    def _search(
        self, call: Call, candidates: list[tuple[int, int]], number: int, ours: int
    ) -> tuple[list[tuple[int, int]], bool]:
        """Return the epolls that contain the socket, and whether any candidate was no longer an epoll.

        An epoll is returned once, although it may have several descriptors, as Rust's tokio gives it.
        """
        group = self._group(call.tid)
        gone = False
        matches: list[tuple[int, int]] = []
        for pid, n in candidates:
            tid = call.tid if pid == group else pid  # the main thread may have exited
            registered = epoll.registered(tid, n, number, ours)
            gone = gone or registered is None
            if registered and not any(epoll.is_same(match, (tid, n)) for match in matches):
                matches.append((tid, n))
        return matches, gone

    def movable(
        self, call: Call, number: int, ours: int, reading: Reading | None = None, *, may_skip: bool = False
    ) -> list[tuple[int, epoll.EpollItem]] | None:
        """Return each registration of the caller's socket, as (a copy of the epoll's descriptor, the item).

        Returns None if the socket may have a registration that cannot be moved: a fired EPOLLONESHOT, or one in a large
        epoll or among too many epolls. With `may_skip`, it also does so instead of a costly search. `reading` is a
        result of `registrations`, if the caller has one. The caller owns the copies.
        """
        if may_skip and self.allows_skips and self._round and _is_crowded(call.tid, number):
            return None
        if not (candidates := self.containing(call, number, ours, MAX_EPOLLS_SEARCHED, may_skip=may_skip)):
            return None if candidates is None else []
        matches: list[tuple[int, epoll.EpollItem]] = []
        inode = os.fstat(ours).st_ino
        for location in candidates:
            items = self._items(location, inode)
            if items is None or not all(item.armed for item in items) or (copy := pidfd.copy_of(*location)) < 0:
                release_items(matches)
                return None
            # A copy must not have the item's own number, which the move needs.
            matches += [(fcntl.fcntl(copy, fcntl.F_DUPFD_CLOEXEC, item.number + 1), item) for item in items]
            os.close(copy)
        return matches

    def _items(self, location: tuple[int, int], inode: int) -> list[epoll.EpollItem] | None:
        """Return the socket's items in an epoll, or None if that epoll was large when it was last read."""
        key = self._group(location[0]), location[1]
        if self.should_skip(key):
            return None
        items, length = epoll.items(*location, inode)
        self._note_length(key, length)
        return items

    def _note_length(self, location: tuple[int, int], length: int) -> None:
        if length > EPOLL_LARGE and self.allows_skips:
            if len(self._large) > MAX_CACHED:
                self._large.clear()
            self._large[location] = length // _BYTES_PER_SKIP

    def should_skip(self, location: tuple[int, int]) -> bool:
        """Return whether to skip this epoll because it is large, and count the skip."""
        skips = self._large.get(location, 0)
        if skips:
            self._large[location] = skips - 1
        return skips > 0

    def move(self, call: Call, number: int, old: int, new: int) -> None:
        """Replace `old` by `new` under this number in the caller's epolls. Both are our own descriptors."""
        if not self._round or self.records.move(call.tid, number, old, new):
            return
        locations = self.containing(call, number, old) or ()
        _, searched = self._known.get(self._group(call.tid), (0, []))
        if len(searched) > MANY_EPOLLS or (searched and _is_crowded(call.tid, number)):
            self.slow_paths.note(EPOLLS)
        for location in locations:
            try:
                item, length = epoll.registration(self._fdinfo(*location), number)
            except FileNotFoundError:  # the cached file may be of an earlier thread with this id
                with closing_fd(procfs.open_fdinfo(*location)) as file:
                    item, length = epoll.registration(file, number)
            self._note_length((self._group(location[0]), location[1]), length)  # or the core would read it first
            if length > EPOLL_LARGE:
                self.slow_paths.note(EPOLLS)
            if item is not None and (copy := pidfd.copy_of(*location)) >= 0:
                if copy == number:  # epoll keys an item by its number, so the move must put the socket there
                    copy = os.dup(copy)
                    os.close(number)
                try:
                    epoll.move(copy, number, old, new, *item)
                finally:
                    os.close(copy)

    def should_probe(self, call: Call, number: int) -> bool:
        """Return whether the caller's epolls are known, and cost less to probe than to search."""
        if not self.may_probe or not self._round or call.tid in self._creators or number in epoll.never_lent:
            return False
        group = self._group(call.tid)
        scanned_round, candidates = self._known.get(group, (0, []))
        return (
            scanned_round == self._round
            and 0 < len(candidates) <= MAX_EPOLLS_SEARCHED
            and all(pid == group for pid, _ in candidates)
            and _is_crowded(call.tid, number)
        )

    def probe_and_move(self, call: Call, number: int, old: _socket.socket, new: int) -> None:
        """Call `move`, unless a probe shows that there is nothing to move. `should_probe` must have returned True.

        `old` must be an unbound socket of the program's namespace, which the caller no longer has at `number`.
        """
        if self.records.move(call.tid, number, old.fileno(), new):
            return
        _, candidates = self._known[self._group(call.tid)]
        with epoll_probe.listening(old) as is_listening:
            absences = (epoll_probe.is_absent(call.tid, n, number, old.fileno()) for _, n in candidates)
            if not (is_listening and all(absences)):
                self.move(call, number, old.fileno(), new)

    def registrations(self, ours: int) -> Reading | None:
        """Return a socket's registrations for a later `correct`, or None if they cannot be read cheaply."""
        return None

    def correct(self, call: Call, number: int, old: int, new: int, copied: Reading | None) -> None:
        """Repeat for `new` what other threads have done to the registrations of `old` since they were `copied`.

        Call this once the caller has `new` at `number`, because it can then no longer change those of `old`.
        """
        self.records.on_replaced(call.tid, old, new)


def _is_crowded(tid: int, number: int) -> bool:
    """Return whether a thread that has this descriptor has so many that its epolls may be large."""
    return number >= CROWDED or procfs.descriptor_count(tid) >= CROWDED


def _may_be_creating(tid: int) -> bool:
    """Return False if the thread has exited, or is blocked in another call than epoll_create()."""
    number = procfs.system_call(tid)
    return number in _CREATE_CALLS or (number < 0 and os.path.exists(f"/proc/{tid}"))


def release_items(matches: list[tuple[int, epoll.EpollItem]]) -> None:
    """Close the epoll copies that `movable` returned."""
    for copy, _ in matches:
        os.close(copy)
    matches.clear()
