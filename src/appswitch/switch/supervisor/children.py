"""The supervisor's child processes, started again when they die, each told what is its concern."""

from __future__ import annotations

import logging
import select
import time
from collections.abc import Callable
from functools import partial

from appswitch.channel.codec import Message
from appswitch.linux.timers import Timer
from appswitch.switch.backoff import FORK_RETRY
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.processes import Exit
from appswitch.switch.supervisor.child import Child, PidRing, receive_last
from appswitch.switch.supervisor.forks import Forks
from appswitch.switch.supervisor.keeper_link import KeeperLink

log = logging.getLogger("appswitch.supervisor")

#: Seconds until a child may again have another take its place.
_RENEW_EVERY = 600.0
#: Half of the ring, so that the running workers stay in it.
_MAX_INHERITED_PIDS = 2048


class Children:
    """`greet` is called with each child that has been started, to tell it what it is for; `heard` with what one says
    and its descriptors, which it must close; `ended` when one has ended, and says whether it is to be started again.
    """

    def __init__(
        self,
        loop: SupervisorLoop,
        greet: Callable[[Child], None],
        heard: Callable[[Child, Message], None],
        ended: Callable[[Child], bool],
        forks: Forks,
        keeper: KeeperLink,
    ) -> None:
        self._loop, self._greet, self._heard, self._ended = loop, greet, heard, ended
        self._forks, self._keeper = forks, keeper
        before = keeper.kept["staff"].document if "staff" in keeper.kept else {}
        #: When the switch came up, by the monotonic clock.
        self.started: float = before.get("started", time.monotonic())
        self._pids = PidRing(before.get("pids", 0))
        self._children: list[Child] = []
        self._restarts: dict[Child, Timer] = {}

    def open(self, pids: str) -> None:
        """Open the file of the workers' process ids, before any is started. OSError."""
        self._pids.open(pids)

    def trust(self, pids: list[int]) -> None:
        """Have workers accept the connections that these workers of a previous switch left in listeners' queues."""
        for pid in pids[-_MAX_INHERITED_PIDS:]:
            self._pids.add(pid)
        self._keeper.put("staff", {"started": self.started, "pids": self._pids.count})

    def alive(self) -> list[Child]:
        return [child for child in self._children if child.alive]

    def start(self, child: Child) -> None:
        """Start it, now or as soon as a process can be had."""
        if child not in self._children:
            self._children.append(child)
            self._restarts[child] = Timer(self._loop, partial(self.start, child))
        self._restarts[child].cancel()
        try:
            child.start(self._forks, partial(self._on_exit, child))
        except OSError as error:
            log.error("%s cannot be started: %s", child.role, error)
            self._restarts[child].start(FORK_RETRY)
            return
        assert child.control is not None
        if child.role.startswith(("worker", "gateway")):  # before the first message: until then it connects to nobody
            self._pids.add(child.pid)
        self._keeper.put(f"child/{child.role}", {"pid": child.pid}, [child.pidfd, child.control.fileno()])
        self._keeper.put("staff", {"started": self.started, "pids": self._pids.count})
        self._loop.watch(child.control.fileno(), select.EPOLLIN, partial(self._on_child, child))
        self._greet(child)

    def tell(self, child: Child, number: int, message: Message) -> None:
        """Tell it about program `number` (0: none), as soon as it listens."""
        if child.tell(number, message) and child.control is not None:
            self._loop.change(child.control.fileno(), select.EPOLLIN | select.EPOLLOUT)

    def dismiss(self, child: Child) -> None:
        """Part from it: it ends by itself."""
        if child in self._restarts:
            self._restarts[child].cancel()
        if child.alive:
            self._part(child)

    def _part(self, child: Child) -> None:
        self._keeper.put(f"child/{child.role}", {"pid": child.pid}, [child.pidfd])
        self._loop.close_later(child.hang_up())

    def dismiss_all(self) -> None:
        for child in self._children:
            self.dismiss(child)

    def orphan_all(self) -> None:
        """Have all end as if the supervisor had died; what they say last is still heard."""
        for timer in self._restarts.values():
            timer.cancel()
        for child in self.alive():
            child.orphan()
            if child.outlasts:
                self._children.remove(child)

    def abandon(self) -> None:
        """In a forked process: let go of every descriptor without closing it."""
        for child in self._children:
            child.abandon()

    def _on_exit(self, child: Child, status: Exit) -> None:
        self._hear_last(child)
        self._keeper.drop(f"child/{child.role}")
        renewed = child.renewed
        self._loop.close_later(child.vacate())
        if renewed and self._ended(child):
            self.start(child)
        elif not renewed:
            self._fill_again(child, str(status))

    def renew(self, child: Child) -> None:
        """Have another take its place as soon as it is between two calls; not too often, for calls wait meanwhile."""
        now = time.monotonic()
        if child.control is not None and now - child.renewed_at >= _RENEW_EVERY:
            log.info("%s is being replaced to release the memory of closed connections", child.role)
            child.renewed, child.renewed_at = True, now
            child.orphan()

    def retire(self, child: Child) -> None:
        """End an idle worker, as soon as it is between two calls."""
        if child.serving:
            self._pids.retire(child.pid)
            child.renewed = True
            child.orphan()

    def replace(self, child: Child) -> None:
        """Its place is free though it has not ended: it was killed, and will end when the kernel lets it."""
        pid = child.pid
        self._forks.watch(child.pidfd, lambda _: log.info("process %d, which could not be killed, has exited", pid))
        self._loop.close_later(child.vacate())
        self._keeper.drop(f"child/{child.role}")
        self._fill_again(child, "does not exit")

    def _fill_again(self, child: Child, words: str) -> None:
        if not self._ended(child):
            return
        self._keeper.count_restart()
        log.error("%s %s; restarting it", child.role, words)
        delay = child.throttle.on_exit(time.monotonic())
        if delay:
            self._restarts[child].start(delay)
        else:
            self.start(child)

    def _on_child(self, child: Child, events: int) -> None:
        if events & select.EPOLLOUT and not child.flush() and child.control is not None:
            self._loop.change(child.control.fileno(), select.EPOLLIN)
        if not events & (select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR):
            return
        if not self._hear(child):
            # It is dying; should it not be, it is of no more use.
            self._part(child)
            child.kill()

    def _hear_last(self, child: Child) -> None:
        """What it said before it died."""
        line, child.control = child.control, None
        if line is None:
            return
        self._loop.forget(line.fileno())
        with line:
            for message in receive_last(line, child.role):
                self._heard(child, message)

    def _hear(self, child: Child) -> bool:
        """Have heard what it has said; False at the end of that."""
        try:
            for message in child.receive():
                self._heard(child, message)
        except EOFError:
            return False
        return True
