"""Notices when a listener's accept queue is full, so that the host's ports that lead to it can hold new clients back.

Those ports have long queues of their own. They would otherwise complete the handshake of each client, which would then
send its request to a server that may be stuck. A connection that finds the queue full shows that only for itself. So
the queue's length is also read after arrivals, whichever process has queued them, but not more often than `INTERVAL`.
"""

import os
import select
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from appswitch.linux import libc
from appswitch.linux.process import epoll, pidfd
from appswitch.linux.sockets.view import view
from appswitch.trap.events import NOBODY
from appswitch.trap.program import cookie_of
from appswitch.trap.sockets import Listener
from appswitch.trap.worker import Worker

#: The minimum seconds between two readings that arrivals cause. Clients that come sooner wait in the port's own queue.
INTERVAL = 0.02
#: The number of listeners whose queues are read at one time. The others follow after `INTERVAL`.
_BATCH = 32
#: Python's epoll returns a signed 32-bit number with each event, so only these bits of a cookie identify its listener.
_HANDLE_MASK = 0x7FFFFFFF


class FullListeners:
    """Follows the queues of one worker's listeners.

    `on_reading` gets a listener, and whether its queue is full. It is called repeatedly while that is so, and once more
    afterwards.
    """

    def __init__(self, on_reading: Callable[[Worker, Listener, bool], None]) -> None:
        self._on_reading = on_reading
        #: Reports arrivals at the watched listeners. It does not keep them open.
        self._arrivals: select.epoll | None = None
        self._stop_watching: Callable[[], object] = lambda: None
        #: The cookies of the watched listeners, by handle. Closed ones are removed whenever the size has doubled.
        self._cookies: dict[int, int] = {}
        self._size_after_pruning = 0

    def watch(self, worker: Worker, listener: Listener) -> None:
        """Watch a listener from the end of this event on, when its program has it."""
        worker.events.call_later(0, partial(self._register, worker, listener))

    def _register(self, worker: Worker, listener: Listener) -> None:
        if (copy := pidfd.copy_of(*listener.holder)) < 0:
            return  # it has moved to another process, so only a connection that finds it full leads to `check`
        with libc.closing_fd(copy), suppress(OSError):  # the descriptor is no socket by now, or is watched already
            if cookie_of(view(copy)) != listener.cookie:
                return
            if self._arrivals is None:
                self._arrivals = select.epoll()
                worker.events.owned_by(NOBODY, self._await_arrivals)(worker, self._arrivals)
            self._prune(worker)
            handle = listener.cookie & _HANDLE_MASK
            self._cookies[handle] = listener.cookie
            worker.listeners.inodes[listener.cookie] = os.fstat(copy).st_ino
            epoll.add(self._arrivals.fileno(), copy, select.EPOLLIN | select.EPOLLET, handle)

    def _prune(self, worker: Worker) -> None:
        if len(self._cookies) > 2 * self._size_after_pruning:
            self._cookies = {handle: cookie for handle, cookie in self._cookies.items() if worker.listeners.get(cookie)}
            self._size_after_pruning = len(self._cookies)

    def _await_arrivals(self, worker: Worker, arrivals: select.epoll) -> None:
        self._stop_watching = worker.events.on_readable(arrivals.fileno(), partial(self._on_arrival, worker, arrivals))

    def _on_arrival(self, worker: Worker, arrivals: select.epoll) -> None:
        self._stop_watching()
        worker.events.call_later(INTERVAL, partial(self._await_arrivals, worker, arrivals))
        for handle, _ in arrivals.poll(0, _BATCH):
            if (listener := worker.listeners.get(self._cookies.get(handle, 0))) is not None:
                worker.events.owned_by(listener.program, self.check)(worker, listener)

    def check(self, worker: Worker, listener: Listener) -> None:
        """Start to follow a listener if its queue is full."""
        if listener.cookie not in worker.backlog_waiters.observed and worker.listeners.is_queue_full(listener.cookie):
            worker.backlog_waiters.observed.add(listener.cookie)
            self._report_full(worker, listener)

    def _report_full(self, worker: Worker, listener: Listener) -> None:
        worker.backlog_waiters.wait(listener.cookie, partial(self._read_again, worker, listener))
        self._on_reading(worker, listener, True)

    def _read_again(self, worker: Worker, listener: Listener) -> None:
        is_ours = worker.listeners.get(listener.cookie) is listener  # it may have closed, or have a new worker
        if is_ours and worker.listeners.is_queue_full(listener.cookie):
            self._report_full(worker, listener)
        else:
            worker.backlog_waiters.observed.discard(listener.cookie)
            self._on_reading(worker, listener, False)
