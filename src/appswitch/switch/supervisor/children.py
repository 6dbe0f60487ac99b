"""Starts the supervisor's child processes, exchanges messages with them, and restarts them when they exit.

Their pidfds and channels are copied to the keeper process, so that the next supervisor finds them after a crash.
"""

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
from appswitch.switch.supervisor.child import Child, PidRing, receive_remaining
from appswitch.switch.supervisor.forks import Forks
from appswitch.switch.supervisor.keeper_link import KeeperLink

log = logging.getLogger("appswitch.supervisor")

#: The minimum number of seconds between two restarts that a child requests.
_MIN_RENEW_INTERVAL = 600.0
#: The limit on a previous switch's worker IDs. It is half of the `PidRing`, so that they cannot evict current ones.
_MAX_INHERITED_PIDS = 2048


class Children:
    """Manages all children. `on_message` must close a message's descriptors; `should_restart` is called at an exit."""

    def __init__(
        self,
        loop: SupervisorLoop,
        on_start: Callable[[Child], None],
        on_message: Callable[[Child, Message], None],
        should_restart: Callable[[Child], bool],
        forks: Forks,
        keeper: KeeperLink,
    ) -> None:
        self._loop, self._on_start, self._on_message, self._should_restart = loop, on_start, on_message, should_restart
        self._forks, self._keeper = forks, keeper
        stored = keeper.stored["staff"].document if "staff" in keeper.stored else {}
        #: The monotonic time at which the switch started. The item "staff" stores it, and the ring's position.
        self.started_at: float = stored.get("started", time.monotonic())
        self._pids = PidRing(stored.get("pids", 0))
        self._children: list[Child] = []
        self._restarts: dict[Child, Timer] = {}

    def open(self, pids: str) -> None:
        """Open the file of the workers' process IDs, before any worker starts. Raises OSError if that fails."""
        self._pids.open(pids)

    def trust(self, pids: list[int]) -> None:
        """Add a previous switch's workers to the allow-list (`PidRing`), so that their queued connections are valid."""
        for pid in pids[-_MAX_INHERITED_PIDS:]:
            self._pids.add(pid)
        self._keeper.put("staff", {"started": self.started_at, "pids": self._pids.count})

    def alive(self) -> list[Child]:
        return [child for child in self._children if child.alive]

    def start(self, child: Child) -> None:
        """Start a child. If the fork fails, retry until it succeeds."""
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
        if child.role.startswith(("worker", "gateway")):  # before its first message, so before it connects
            self._pids.add(child.pid)
        self._keeper.put(f"child/{child.role}", {"pid": child.pid}, [child.pidfd, child.control.fileno()])
        self._keeper.put("staff", {"started": self.started_at, "pids": self._pids.count})
        self._loop.watch(child.control.fileno(), select.EPOLLIN, partial(self._on_child, child))
        self._on_start(child)

    def send(self, child: Child, number: int, message: Message) -> None:
        """Send a message about program `number` (0 for none), as soon as the child's channel has room."""
        if child.send(number, message) and child.control is not None:
            self._loop.change(child.control.fileno(), select.EPOLLIN | select.EPOLLOUT)

    def dismiss(self, child: Child) -> None:
        """Close a child's channel, which makes it exit, and cancel any pending restart."""
        if child in self._restarts:
            self._restarts[child].cancel()
        if child.alive:
            self._disconnect(child)

    def _disconnect(self, child: Child) -> None:
        self._keeper.put(f"child/{child.role}", {"pid": child.pid}, [child.pidfd])
        self._loop.close_later(child.hang_up())

    def dismiss_all(self) -> None:
        for child in self._children:
            self.dismiss(child)

    def signal_all(self) -> None:
        """Make all children exit as if the supervisor had died. Their last messages are still handled."""
        for timer in self._restarts.values():
            timer.cancel()
        for child in self.alive():
            child.signal_exit()
            if child.outlives_supervisor:
                self._children.remove(child)

    def abandon(self) -> None:
        """Release all channels without closing them, in a forked process."""
        for child in self._children:
            child.abandon()

    def _on_exit(self, child: Child, status: Exit) -> None:
        self._receive_remaining(child)
        self._keeper.drop(f"child/{child.role}")
        renewed = child.renewed
        self._loop.close_later(child.reset())
        if renewed and self._should_restart(child):
            self.start(child)
        elif not renewed:
            self._restart(child, str(status))

    def renew(self, child: Child) -> None:
        """Restart a worker between two calls. This is rate limited, because calls wait during the restart."""
        now = time.monotonic()
        if child.control is not None and now - child.renewed_at >= _MIN_RENEW_INTERVAL:
            log.info("%s is being replaced to release the memory of closed connections", child.role)
            child.renewed, child.renewed_at = True, now
            child.signal_exit()

    def retire(self, child: Child) -> None:
        """Stop an idle worker between two calls."""
        if child.serving:
            self._pids.retire(child.pid)
            child.renewed = True  # a planned exit, not a crash
            child.signal_exit()

    def replace(self, child: Child) -> None:
        """Replace a child that was killed but is stuck in the kernel, without waiting for its exit."""
        pid = child.pid
        self._forks.watch(child.pidfd, lambda _: log.info("process %d, which could not be killed, has exited", pid))
        self._loop.close_later(child.reset())
        self._keeper.drop(f"child/{child.role}")
        self._restart(child, "does not exit")

    def _restart(self, child: Child, reason: str) -> None:
        if not self._should_restart(child):
            return
        self._keeper.count_restart()
        log.error("%s %s; restarting it", child.role, reason)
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
        if not self._receive(child):
            # The child closed its channel, so it is either exiting or useless.
            self._disconnect(child)
            child.kill()

    def _receive_remaining(self, child: Child) -> None:
        channel, child.control = child.control, None
        if channel is None:
            return
        self._loop.forget(channel.fileno())
        with channel:
            for message in receive_remaining(channel, child.role):
                self._on_message(child, message)

    def _receive(self, child: Child) -> bool:
        """Handle a child's pending messages. Return False if it has closed its channel."""
        try:
            for message in child.receive():
                self._on_message(child, message)
        except EOFError:
            return False
        return True
