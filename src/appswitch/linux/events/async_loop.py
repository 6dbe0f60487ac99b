"""Runs asyncio and an `EventLoop` as one loop. It is the base of the programs that forward connections.

Whatever waits in several steps is a coroutine. The code that moves data (`linux.sockets.splice`) stays a callback of
the `EventLoop`, because it needs events that asyncio does not report: errors, hang-ups and urgent bytes. asyncio waits
by running that loop until it has work of its own, so moving data costs as much as it does without asyncio.
"""

import asyncio
import selectors
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

from appswitch.linux.events.event_loop import EventLoop


class _Selector(selectors.EpollSelector):
    """asyncio's own descriptors, whose epoll is one of those that `loop` watches."""

    def __init__(self, loop: EventLoop) -> None:
        super().__init__()
        self._turn = loop.turn
        self._has_work = False
        loop.on_readable(self.fileno(), self.note_work)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._has_work = False
        self._turn(timeout)
        while timeout is None and not self._has_work:
            self._turn()
        return super().select(0) if self._has_work else []

    def note_work(self) -> None:
        """End `select` after the current turn."""
        self._has_work = True


class _AsyncioLoop(asyncio.SelectorEventLoop):
    """Tells its selector when a callback of the `EventLoop` schedules something, as by completing a future."""

    def __init__(self, selector: _Selector) -> None:
        self._note_work = selector.note_work
        super().__init__(selector)

    def call_soon[*Arguments](
        self, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> asyncio.Handle:
        self._note_work()
        return super().call_soon(callback, *args, context=context)

    def call_at[*Arguments](
        self, when: float, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> asyncio.TimerHandle:
        self._note_work()
        return super().call_at(when, callback, *args, context=context)


class AsyncLoop(EventLoop):
    """An `EventLoop` whose callbacks may use asyncio. A process has one, and exits after `run`."""

    def __init__(self) -> None:
        super().__init__()
        self._asyncio = _AsyncioLoop(_Selector(self))
        self._asyncio.set_exception_handler(self._on_unhandled)
        self._outcome: asyncio.Future[None] = self._asyncio.create_future()
        #: asyncio itself keeps only weak references to its tasks.
        self._tasks: set[asyncio.Task[None]] = set()

    def run(self, main: Callable[[AsyncLoop], Coroutine[Any, Any, None]]) -> None:
        """Run until `main` returns. An exception in it, in any other task or in a callback is raised here."""
        self.start(main(self)).add_done_callback(lambda _: self._end(None))
        self._asyncio.run_until_complete(self._outcome)

    def start(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine in the background."""
        task = self._asyncio.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.remove(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._end(error)

    def _on_unhandled(self, _loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        self._end(context.get("exception") or RuntimeError(context["message"]))

    def _end(self, error: BaseException | None) -> None:
        if self._outcome.done():
            return
        if error is None:
            self._outcome.set_result(None)
        else:
            self._outcome.set_exception(error)
