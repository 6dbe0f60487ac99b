"""What each worker wants kept for the one after it: descriptors of its programs, by its own keys."""

from __future__ import annotations

import os
from collections import defaultdict
from functools import partial

from appswitch.channel import messages
from appswitch.switch.fd_store import with_prefix
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor.child import Child
from appswitch.switch.supervisor.children import Children
from appswitch.switch.supervisor.forks import Forks
from appswitch.switch.supervisor.keeper_link import KeeperLink


class WorkerMemory:
    """Workers are named by their index. The keeper has all of it, too, under `worker/INDEX/KEY`."""

    def __init__(self, loop: SupervisorLoop, forks: Forks, keeper: KeeperLink, children: Children) -> None:
        self._loop, self._forks, self._keeper, self._children = loop, forks, keeper, children
        #: The program's number and the descriptors.
        self._of: defaultdict[int, dict[str, tuple[int, list[int]]]] = defaultdict(dict)

    def resume(self) -> None:
        """Take over what a supervisor before this one had."""
        for key, item in with_prefix(self._keeper.kept, "worker/").items():
            worker, _, name = key.partition("/")
            self._of[int(worker)][name] = (item.document["number"], item.fds)

    def keep(self, worker: int, key: str, number: int, fds: list[int]) -> None:
        """Hold descriptors of this program, in place of what was there under the key."""
        _, former = self._of[worker].pop(key, (0, []))
        self._put(worker, key, number, fds)
        self._loop.close_later(former)

    def forget(self, worker: int, key: str, child: Child) -> None:
        """Close them; `child` is told when all copies are."""
        self._keeper.drop(f"worker/{worker}/{key}", partial(self._forgotten, worker, key, child))

    def _forgotten(self, worker: int, key: str, child: Child) -> None:
        """The keeper has closed its copies: with ours the last ones go."""
        _, fds = self._of[worker].pop(key, (0, []))
        for fd in fds:
            os.close(fd)  # now; nobody watches it
        self._forks.when_closed(lambda: self._children.tell(child, 0, messages.Forgotten(key)))

    def forget_program(self, worker: int, number: int) -> None:
        """It has ended."""
        for _, fds in self._take(worker, number).values():
            self._loop.close_later(fds)

    def move(self, number: int, worker: int, to: int) -> None:
        """Another worker is to have what this one had of a program."""
        for key, (_, fds) in self._take(worker, number).items():
            self._put(to, key, number, fds)

    def hand_on(self, worker: int, child: Child, only: int | None = None) -> None:
        """Give a new worker what the one before had kept, of all programs or of one."""
        for key, (number, fds) in self._of[worker].items():
            if only in (None, number):
                self._children.tell(child, number, messages.Keep(key, fds, number))

    def _put(self, worker: int, key: str, number: int, fds: list[int]) -> None:
        self._of[worker][key] = (number, fds)
        self._keeper.put(f"worker/{worker}/{key}", {"number": number}, fds)

    def _take(self, worker: int, number: int) -> dict[str, tuple[int, list[int]]]:
        """All of one program, which is not kept any more."""
        found = {key: item for key, item in self._of[worker].items() if item[0] == number}
        for key in found:
            del self._of[worker][key]
            self._keeper.drop(f"worker/{worker}/{key}")
        return found
