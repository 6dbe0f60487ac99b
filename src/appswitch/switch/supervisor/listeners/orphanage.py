"""Holds what a successor needs of each *orphan*, a listener that is still open although its program has exited.

That is its last row of the service table, the descriptors that its worker had stored, and with `--generator kernel` the
BPF programs (*hooks*) that its socket is tied to. The keeper process has copies, for the next supervisor.
"""

import os
from collections.abc import Mapping, Sequence

from appswitch.model.service import KERNEL_LISTENER, Service
from appswitch.switch.fd_store import StoredItem, with_prefix
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.trap.listeners import orphans

#: The maximum number of orphans of one user. Each keeps a network namespace alive. Further listeners cannot pass to a
#: later program.
MAX_PER_USER = 256
_PREFIX = "orphan/"


class Orphanage:
    def __init__(self, context: SupervisorContext) -> None:
        self._run_dir, self._loop, self._keeper = context.run_dir.path, context.loop, context.keeper
        #: The orphans' rows by cookie.
        self.rows: dict[int, Service] = {}
        #: Each has one descriptor for each of its document's "keys", followed by those of the hooks.
        self._items: dict[int, StoredItem] = {}

    def resume(self) -> None:
        for name, item in with_prefix(self._keeper.stored, _PREFIX).items():
            self._items[cookie := int(name)] = item
            if (row := orphans.read(self._run_dir, cookie)) is None:
                self.remove(cookie)
            else:
                self.rows[cookie] = row

    def add(self, row: Service, stored: Mapping[str, list[int]], hooks: Sequence[int]) -> None:
        """Keep an orphan, with copies of the descriptors. Its port for other hosts, a second one, is not kept."""
        if sum(other.uid == row.uid for other in self.rows.values()) >= MAX_PER_USER:
            return
        self.remove(row.cookie)
        try:
            orphans.save(self._run_dir, row)
        except FileNotFoundError:  # it has just been closed, and its worker has noticed
            return
        fds = [*(fds[0] for fds in stored.values()), *(hooks if row.transport == KERNEL_LISTENER else ())]
        item = self._items[row.cookie] = StoredItem({"keys": list(stored)})
        self.rows[row.cookie] = row
        item.fds.extend(map(os.dup, fds))
        self._keeper.put(f"{_PREFIX}{row.cookie}", item.document, item.fds)

    def remove(self, cookie: int) -> None:
        if (item := self._items.pop(cookie, None)) is not None:
            self.rows.pop(cookie, None)
            orphans.remove(self._run_dir, cookie)
            self._keeper.drop(f"{_PREFIX}{cookie}")
            self._loop.close_later(item.fds)

    def copy_items(self, cookie: int) -> dict[str, list[int]]:
        """Return copies of the descriptors that an orphan's worker had stored, by their keys."""
        item = self._items[cookie]
        return {key: [os.dup(fd)] for key, fd in zip(item.document["keys"], item.fds, strict=False)}

    def hooks(self) -> list[int]:
        """Return the descriptors of the hooks if an orphan has them. New programs must share these."""
        return next((fds for item in self._items.values() if (fds := item.fds[len(item.document["keys"]) :])), [])
