"""Holds the descriptors that each worker stores for its replacement, such as its programs' listeners.

A worker is a process that answers programs' system calls. `worker` is its index, and `number` identifies a program.

A program's descriptors are closed when it exits, except for connections that have not reached their server yet.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import partial

from appswitch.control.channel import messages
from appswitch.switch.fd_store import with_prefix
from appswitch.switch.supervisor.children.child import Child
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.programs.descriptors import close_all
from appswitch.trap.events import NOBODY
from appswitch.trap.recovery import handover


class WorkerFds:
    """Stores descriptors by worker index and key. The keeper process has copies, for the next supervisor."""

    def __init__(self, context: SupervisorContext) -> None:
        self._loop, self._forks = context.loop, context.forks
        self._keeper, self._children = context.keeper, context.children
        self._first_worker = context.roles.workers[0]
        #: Maps a worker and a key to the program's number and the descriptors.
        self._items: defaultdict[int, dict[str, tuple[int, list[int]]]] = defaultdict(dict)

    def resume(self) -> None:
        for key, item in with_prefix(self._keeper.stored, "worker/").items():
            worker, _, name = key.partition("/")
            self._items[int(worker)][name] = (item.document["number"], item.fds)

    def store(self, worker: int, key: str, number: int, fds: list[int]) -> None:
        """Store descriptors of a program, replacing any under the same key."""
        _, replaced = self._items[worker].pop(key, (0, []))
        self._put(worker, key, number, fds)
        self._loop.close_later(replaced)

    def forget(self, worker: int, key: str, child: Child) -> None:
        """Close an item's descriptors, and notify `child` when all copies are closed."""
        item = self._items[worker].get(key)
        self._keeper.drop(f"worker/{worker}/{key}", partial(self._forgotten, worker, key, item, child))

    def _forgotten(self, worker: int, key: str, item: tuple[int, list[int]] | None, child: Child) -> None:
        """Close the last copies, now that the keeper has closed its own. The key may have a new item by now."""
        if item is not None and self._items[worker].get(key) is item:
            close_all(self._items[worker].pop(key)[1])  # at once, because the event loop does not watch them
        self._forks.after_children_closed(lambda: self._children.send(child, messages.Forgotten(key)))

    def items(self, worker: int, keys: Iterable[str]) -> dict[str, list[int]]:
        """Return the descriptors that are stored under these keys."""
        return {key: self._items[worker][key][1] for key in keys if key in self._items[worker]}

    def remove(self, worker: int, keys: Iterable[str]) -> dict[str, list[int]]:
        """Remove and return the descriptors that are stored under these keys."""
        items = self.items(worker, keys)
        for key in items:
            del self._items[worker][key]
            self._keeper.drop(f"worker/{worker}/{key}")
        return items

    def forget_program(self, worker: int, number: int) -> None:
        for key, fds in self._take(worker, number).items():
            self.store_without_program(key, fds)

    def store_without_program(self, key: str, fds: list[int]) -> None:
        """Give undelivered connections to the first worker, which always runs, and close any other descriptors."""
        if not (fds and key.startswith(handover.KEY_PREFIX)):
            self._loop.close_later(fds)
            return
        key += "-left"  # a worker may be about to forget the old key
        self.store(0, key, NOBODY, fds)
        self._children.send(self._first_worker, messages.Keep(key, fds, NOBODY))

    def move(self, number: int, worker: int, to_worker: int) -> None:
        for key, fds in self._take(worker, number).items():
            self._put(to_worker, key, number, fds)

    def send_to(self, worker: int, child: Child, only: int | None = None) -> None:
        """Send a new worker its predecessor's items: those of all programs, or `only` of one or of NOBODY."""
        for key, (number, fds) in self._items[worker].items():
            if number == only or (only is None and number != NOBODY):
                self._children.send(child, messages.Keep(key, fds, number), number)

    def _put(self, worker: int, key: str, number: int, fds: list[int]) -> None:
        self._items[worker][key] = (number, fds)
        self._keeper.put(f"worker/{worker}/{key}", {"number": number}, fds)

    def _take(self, worker: int, number: int) -> dict[str, list[int]]:
        """Remove and return the items of one program."""
        return self.remove(worker, [key for key, item in self._items[worker].items() if item[0] == number])
