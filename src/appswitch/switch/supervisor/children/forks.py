"""Forks and reaps the supervisor's child processes.

A new child holds copies of all the supervisor's descriptors until it closes them, and until then a port that a program
has closed stays bound. `after_children_closed` waits for that.
"""

import os
import select
import signal
from collections.abc import Callable, Iterable
from typing import NamedTuple

from appswitch.linux.process import processes
from appswitch.switch.loop import SupervisorLoop

OnExit = Callable[[processes.Exit], object]


class ForkedProcess(NamedTuple):
    pid: int
    pidfd: int  # valid until the process's `on_exit` has returned


class Forks:
    """Forks processes. In each, `detach` releases the supervisor's descriptors without closing them."""

    def __init__(self, loop: SupervisorLoop, detach: Callable[[], None]) -> None:
        self._loop, self._detach = loop, detach
        #: One pipe for each child that has not closed its copies yet. It becomes readable when the child has.
        self._closing: set[int] = set()
        #: The callbacks of `after_children_closed`, each with the pipes that it still waits for.
        self._waiting: list[tuple[set[int], Callable[[], None]]] = []

    def spawn(
        self,
        name: str,
        body: Callable[[], object],
        keep: Iterable[int],
        death_signal: signal.Signals | None = None,
        on_exit: OnExit = lambda _: None,
    ) -> ForkedProcess:
        """Fork a process in which only `keep` stays open, and reap it when it exits. Raises OSError."""
        pid = self.fork(name, body, keep, death_signal)
        process = ForkedProcess(pid, os.pidfd_open(pid))
        self.watch(process.pidfd, on_exit)
        return process

    def watch(self, pidfd: int, on_exit: OnExit) -> None:
        """When the process exits, reap it, call `on_exit` and close `pidfd`. Replaces an earlier `on_exit`."""

        def reap(_: int) -> None:
            if (status := processes.reap(pidfd, os.WNOHANG)) is not None:
                self._loop.close_later([pidfd])
                on_exit(status)

        self._loop.forget(pidfd)
        self._loop.watch(pidfd, select.EPOLLIN, reap)

    def fork(
        self, name: str, body: Callable[[], object], keep: Iterable[int], death_signal: signal.Signals | None = None
    ) -> int:
        """Fork as `processes.fork` does. The process is only reaped if `watch` is called."""
        read, write = os.pipe()
        try:
            pid = processes.fork(name, body, keep, self._detach, death_signal, close_last=write)
        except OSError:
            os.close(read)
            raise
        finally:
            os.close(write)
        self._closing.add(read)
        self._loop.watch(read, select.EPOLLIN, lambda _: self._on_closed(read))
        return pid

    def after_children_closed(self, then: Callable[[], None]) -> None:
        """Call `then` when all children forked so far have closed their copies. That is usually at once."""
        if self._closing:
            self._waiting.append((set(self._closing), then))
        else:
            then()

    def _on_closed(self, read: int) -> None:
        self._closing.discard(read)
        self._loop.close_later([read])
        waiting, self._waiting = self._waiting, []
        for closing, then in waiting:
            closing.discard(read)
            if closing:
                self._waiting.append((closing, then))
            else:
                then()
