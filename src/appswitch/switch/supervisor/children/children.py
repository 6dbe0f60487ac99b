"""Starts the supervisor's child processes, exchanges messages with them, and restarts them when they exit.

The *keeper* is a process that outlives the supervisor, and stores values and descriptors for the next one. It gets each
child's pidfd and channel (a socket to the child), so that after a crash the next supervisor can wait for the *orphans*.
Workers, the children that answer programs' system calls, trust only connections that a worker or the gateway process
has made. So the IDs of those processes are published in a shared file, the `PidRing`.
"""

import logging
import os
import select
import socket
import time
from collections.abc import Callable, Iterable
from functools import partial

from appswitch.control.channel.codec import Message
from appswitch.linux.events.timers import Timer
from appswitch.linux.process.processes import Exit, fork_failure, kill
from appswitch.switch.backoff import FORK_RETRY
from appswitch.switch.fd_store import CHILDREN_KEY, with_prefix
from appswitch.switch.loop import SupervisorLoop
from appswitch.switch.supervisor.children.child import Child, PidRing, receive, receive_remaining
from appswitch.switch.supervisor.children.forks import Forks
from appswitch.switch.supervisor.keeper_link import KeeperLink

log = logging.getLogger("appswitch.supervisor")

#: The minimum number of seconds between two restarts that a child requests.
_MIN_RECYCLE_INTERVAL = 600.0
#: The limit on a previous switch's worker IDs. It is half of the `PidRing`, so that they cannot evict current ones.
_MAX_INHERITED_PIDS = 2048
#: Seconds until an orphan that has not exited is killed. Programs' calls wait for its replacement meanwhile.
_ORPHAN_TIMEOUT = 0.3
#: Seconds to wait for a killed child, which may be in an uninterruptible sleep.
KILL_TIMEOUT = 1.0

OnMessage = Callable[[Child, Message], None]


class Children:
    """Manages all children. `on_message` must close a message's descriptors. `on_exit` returns whether to restart."""

    def __init__(
        self,
        loop: SupervisorLoop,
        on_start: Callable[[Child], None],
        on_message: OnMessage,
        on_exit: Callable[[Child], bool],
        forks: Forks,
        keeper: KeeperLink,
    ) -> None:
        self._loop, self._on_start, self._on_message, self._on_exit = loop, on_start, on_message, on_exit
        self._forks, self._keeper = forks, keeper
        saved = keeper.stored[CHILDREN_KEY].document if CHILDREN_KEY in keeper.stored else {}
        #: The monotonic time at which the switch's first supervisor started.
        self.started_at: float = saved.get("started", time.monotonic())
        self.pid_ring = PidRing(saved.get("pids", 0))
        #: Called when a child's unexpected exit has been recorded, before the child is restarted.
        self.on_crash: Callable[[Child], None] = lambda child: None
        self._children: list[Child] = []
        self._restart_timers: dict[Child, Timer] = {}

    def allow_pids(self, pids: list[int]) -> None:
        """Add a previous switch's workers to the ring, so that the connections that they have queued stay valid."""
        for pid in pids[-_MAX_INHERITED_PIDS:]:
            self.pid_ring.add(pid)
        self._save()

    def _save(self) -> None:
        self._keeper.put(CHILDREN_KEY, {"started": self.started_at, "pids": self.pid_ring.count})

    def alive(self) -> list[Child]:
        return [child for child in self._children if child.alive]

    def wanted(self) -> list[Child]:
        """Return the children that should run: those that do and were not dismissed, and those that await a restart."""
        return [
            child for child in self._children if child.serving or child.killed or self._restart_timers[child].pending
        ]

    def start(self, child: Child) -> None:
        """Start a child. If the fork fails, retry until it succeeds."""
        if child not in self._children:
            self._children.append(child)
            self._restart_timers[child] = Timer(self._loop, partial(self.start, child))
        self._restart_timers[child].cancel()
        try:
            child.start(self._forks, partial(self._reap, child))
        except OSError as error:
            log.error("%s cannot be started: %s", child.role, error)
            child.start_error = fork_failure(error)
            self._restart_timers[child].start(FORK_RETRY)
            return
        assert child.channel is not None
        if child.role.startswith(("worker", "gateway")):  # it makes no connection before it gets its first message
            self.pid_ring.add(child.pid, running={other.pid for other in self.alive()})
        self._keeper.put(f"child/{child.role}", {"pid": child.pid}, [child.pidfd, child.channel.fileno()])
        self._save()
        self._loop.watch(child.channel.fileno(), select.EPOLLIN, partial(self._on_channel_event, child))
        self._on_start(child)

    def send(self, child: Child, message: Message, program: int = 0) -> None:
        """Send a message as soon as the channel has room. One about a `program` is dropped if that exits first."""
        has_backlog = child.send(program, message)
        if has_backlog and child.channel is not None:
            self._loop.change(child.channel.fileno(), select.EPOLLIN | select.EPOLLOUT)

    def dismiss(self, child: Child) -> None:
        """Close a child's channel, which makes it exit, and cancel any pending restart."""
        if child in self._restart_timers:
            self._restart_timers[child].cancel()
        if child.alive and child.role.startswith("worker"):  # it still hands over the connections that it holds
            child.end_input()
        elif child.alive:
            self._disconnect(child)

    def _disconnect(self, child: Child) -> None:
        self._keeper.put(f"child/{child.role}", {"pid": child.pid}, [child.pidfd])  # without the channel
        self._loop.close_later(child.hang_up())

    def dismiss_all(self) -> None:
        for child in self._children:
            self.dismiss(child)

    def signal_all(self) -> None:
        """Make all children exit as if the supervisor had died. Their last messages are still handled."""
        for timer in self._restart_timers.values():
            timer.cancel()
        for child in self.alive():
            child.signal_exit()
            if child.outlives_supervisor:
                self._children.remove(child)  # so that nobody waits for its exit

    def abandon(self) -> None:
        """Release all channels without closing them, in a forked process."""
        for child in self._children:
            child.abandon()

    def _reap(self, child: Child, status: Exit) -> None:
        channel, child.channel = child.channel, None
        if channel is not None:
            self._loop.forget(channel.fileno())
            with channel:
                for message in receive_remaining(channel, child.role):
                    self._on_message(child, message)
        self._keeper.drop(f"child/{child.role}")
        has_crashed = not child.exit_expected
        reason = "was killed after a stall" if child.has_stalled else str(status)
        self._loop.close_later(child.reset())
        if has_crashed:
            self._restart(child, reason)
        elif self._on_exit(child):
            self.start(child)

    def recycle(self, child: Child) -> None:
        """Restart a worker to free its memory. This is rate limited, because programs' calls wait meanwhile."""
        now = time.monotonic()
        if child.channel is not None and now - child.recycled_at >= _MIN_RECYCLE_INTERVAL:
            log.info("%s is being replaced to release the memory of closed connections", child.role)
            child.recycled_at = now
            child.request_exit()

    def retire(self, child: Child) -> None:
        """Stop a child that is no longer needed."""
        if child.serving:
            self.pid_ring.retire(child.pid)
            child.request_exit()

    def replace(self, child: Child) -> None:
        """Replace a child that was killed but is stuck in the kernel, without waiting for its exit."""
        pid = child.pid
        self._forks.watch(child.pidfd, lambda _: log.info("process %d, which could not be killed, has exited", pid))
        self._loop.close_later(child.reset())
        self._keeper.drop(f"child/{child.role}")
        self._restart(child, "does not exit")

    def _restart(self, child: Child, reason: str) -> None:
        if not self._on_exit(child):
            return
        self._keeper.count_restart(child.role, reason)
        log.error("%s %s; restarting it", child.role, reason)
        self.on_crash(child)
        if delay := child.throttle.on_exit(time.monotonic()):
            self._restart_timers[child].start(delay)
        else:
            self.start(child)

    def _on_channel_event(self, child: Child, events: int) -> None:
        if events & select.EPOLLOUT:
            has_backlog = child.flush()
            if not has_backlog and child.channel is not None:
                self._loop.change(child.channel.fileno(), select.EPOLLIN)
        if events & (select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR) and child.channel is not None:
            try:
                for message in receive(child.channel, child.role):
                    self._on_message(child, message)
                    if child.channel is None:  # the handler has dismissed it, and it may still have work to finish
                        return
            except EOFError:  # the child closed its channel, so it is either exiting or useless
                self._disconnect(child)
                child.kill()

    def await_orphans(self, workers: Iterable[Child], on_message: OnMessage) -> None:
        """Wait for a crashed supervisor's children, or kill them. Pass the workers' last messages to `on_message`."""
        orphans = with_prefix(self._keeper.stored, "child/")  # each has [pidfd, channel if it was still open]
        running = _await_exits({item.fds[0] for item in orphans.values()}, _ORPHAN_TIMEOUT)
        for pidfd in running:
            kill(pidfd)
        running = _await_exits(running, KILL_TIMEOUT)
        by_role = {child.role: child for child in workers}
        for role, item in orphans.items():
            pidfd, *channel = item.fds
            if channel:
                with socket.socket(fileno=channel[0]) as sock:
                    if role in by_role and pidfd not in running:
                        for message in receive_remaining(sock, role):
                            on_message(by_role[role], message)
            self._keeper.drop(f"child/{role}")
            os.close(pidfd)


def _await_exits(pidfds: set[int], timeout: float) -> set[int]:
    """Wait for these processes, and return those that still run after `timeout` seconds."""
    running, deadline, poll = set(pidfds), time.monotonic() + timeout, select.poll()
    for pidfd in running:
        poll.register(pidfd, select.POLLIN)
    while running and (exited := poll.poll(max(0.0, deadline - time.monotonic()) * 1000)):
        for pidfd, _ in exited:
            poll.unregister(pidfd)
            running.discard(pidfd)
    return running
