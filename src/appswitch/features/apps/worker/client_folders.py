"""Finds the working folder of a client at the machine's localhost, in slices between which the worker serves others.

The kernel tells the inode of the client's socket, but not its process. So a search reads the descriptors of the likely
processes: earlier clients, then the newest processes, and then those that work in one of the checkouts. If none of them
has the socket, the client works elsewhere. The remaining processes are read afterwards, only to know it next time.

It reads links in /proc and follows none, so it never waits for a user's file system.
"""

import math
import os
import time
from collections.abc import Callable, Generator, Hashable, Sequence
from typing import NamedTuple

from appswitch.linux.events.timers import Timer
from appswitch.linux.process import procfs
from appswitch.model.apps import folder_routing
from appswitch.model.apps.folder_routing import ClientFolder
from appswitch.trap.events import NOBODY, Events
from appswitch.util.limits.bounded_dict import BoundedDict

#: Seconds of searching after which the worker serves other events.
_SLICE = 0.001
#: The number of earlier clients that are remembered, and of the newest processes that are tried after them.
_KNOWN, _NEWEST = 16, 16
#: The minimum seconds between two searches of all processes.
_LEARNING_INTERVAL = 1.0

#: A search, which yields wherever it may be paused.
type _Steps[Result] = Generator[None, None, Result]


class _Search(NamedTuple):
    steps: _Steps[ClientFolder]
    on_found: Callable[[ClientFolder], None]


class ClientFolders:
    """Runs one search at a time, so that the next of a burst of clients finds their process known."""

    def __init__(self, events: Events) -> None:
        self._timer = Timer(events, events.owned_by(NOBODY, self._continue))
        self._searches: dict[Hashable, _Search] = {}
        #: The processes of earlier clients, the latest last.
        self._known = BoundedDict[int, None](_KNOWN)
        self._learning: _Steps[int | None] | None = None
        self._learned_at = -math.inf

    def find(
        self,
        key: Hashable,
        inode: Callable[[], int],
        checkouts: Sequence[str],
        on_found: Callable[[ClientFolder], None],
    ) -> ClientFolder | None:
        """Return a client's folder, or else None, and call `on_found` later. `inode` returns 0 once it has closed."""
        if key not in self._searches:
            steps = self._search(inode, checkouts)
            if not self._searches:
                try:
                    _advance(steps, time.monotonic() + _SLICE)
                except StopIteration as end:
                    found: ClientFolder = end.value
                    return found
            self._searches[key] = _Search(steps, on_found)
            self._timer.start(0)
        return None

    def cancel(self, key: Hashable) -> None:
        self._searches.pop(key, None)

    def finish(self) -> None:
        """Complete all searches now, because the worker is about to stop."""
        while self._searches:
            self._continue()

    def _continue(self) -> None:
        deadline = time.monotonic() + _SLICE
        try:
            while self._searches and time.monotonic() < deadline:
                key, search = next(iter(self._searches.items()))
                try:
                    _advance(search.steps, deadline)
                except StopIteration as end:
                    del self._searches[key]
                    search.on_found(end.value or ClientFolder())
            if self._learning is not None and not self._searches:
                try:
                    _advance(self._learning, deadline)
                except StopIteration:
                    self._learning = None
        finally:
            if self._searches or self._learning is not None:
                self._timer.start(0)

    def _search(self, inode: Callable[[], int], checkouts: Sequence[str]) -> _Steps[ClientFolder]:
        wanted = inode()
        if pid := (yield from self._holder(wanted, list(reversed(self._known)))):
            return _folder_of(pid, checkouts)
        processes = sorted(procfs.processes(), reverse=True)
        if pid := (yield from self._holder(wanted, processes[:_NEWEST])):
            return _folder_of(pid, checkouts)

        inside = yield from _processes_in(checkouts, processes)
        if pid := (yield from self._holder(wanted, list(inside))):
            return _folder_of(pid, checkouts)
        if not wanted or inode() != wanted:
            return ClientFolder(suspects=frozenset(inside.values()))

        if self._learning is None and time.monotonic() >= self._learned_at + _LEARNING_INTERVAL:
            self._learning, self._learned_at = self._holder(wanted, processes[_NEWEST:]), time.monotonic()
            self._timer.start(0)
        return ClientFolder()

    def _holder(self, inode: int, processes: Sequence[int]) -> _Steps[int | None]:
        """Return the first of these processes that has the socket with this inode, and remember it."""
        wanted = f"socket:[{inode}]"
        for pid in processes if inode else ():
            try:
                numbers = procfs.descriptors(pid)
            except OSError:  # it has exited, or is another user's
                self._known.pop(pid, None)
                numbers = []
            for number in reversed(numbers):  # a new socket tends to have a high number
                if _link(f"/proc/{pid}/fd/{number}") == wanted:
                    self._known.pop(pid, None)
                    self._known[pid] = None
                    return pid
                yield
            yield
        return None


def _advance(steps: _Steps[object], deadline: float) -> None:
    """Continue a search until the deadline. Raises StopIteration with its result if it ends."""
    while time.monotonic() < deadline:
        next(steps)


def _processes_in(checkouts: Sequence[str], processes: Sequence[int]) -> _Steps[dict[int, str]]:
    """Return the working folder of each process in one of the checkouts, except for those in another network."""
    prefixes = tuple(f"{root}/" for root in checkouts)
    network = procfs.network_namespace(os.getpid())
    inside = {}
    for pid in processes:
        folder = _working_folder(pid)
        if f"{folder}/".startswith(prefixes) and procfs.network_namespace(pid) == network:
            inside[pid] = folder
        yield
    return inside


def _folder_of(pid: int, checkouts: Sequence[str]) -> ClientFolder:
    """Return a client's folder. That of a user's browser means nothing, because one process serves all its tabs."""
    if not (folder := _working_folder(pid)):  # it has just exited
        return ClientFolder(suspects=frozenset(checkouts))
    if folder_routing.is_browser(arguments := procfs.command(pid)):
        parents_arguments = procfs.command(procfs.parent(pid) or 0)
        if not folder_routing.is_driven([*arguments, *parents_arguments]):
            return ClientFolder()
    return ClientFolder(folder)


def _working_folder(pid: int) -> str:
    return folder_routing.as_text(_link(f"/proc/{pid}/cwd"))


def _link(path: str) -> str:
    try:
        return os.readlink(path)
    except OSError:
        return ""
