"""Accepts connections from a listener, inside any event loop that has the methods of `AcceptorLoop`."""

import errno
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from appswitch.linux.events.timers import Callback
from appswitch.linux.sockets.view import view

#: Connections accepted in one turn of the loop, so that a flood does not delay other work.
BATCH = 32
#: Seconds until the next attempt after the process has run out of descriptors or memory.
RETRY_DELAY = 0.1
#: The longest queue that a listener has. It ends `accept_all` if clients keep coming.
_MAX_QUEUED = 65535
_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class AcceptorLoop(Protocol):
    def on_readable(self, fd: int, callback: Callback) -> Callback: ...
    def call_later(self, seconds: float, callback: Callback) -> int: ...
    def cancel(self, timer: int) -> None: ...


class Acceptor:
    """Accepts connections from the non-blocking listener `fd`, which the caller owns.

    `on_accept` gets each connection's descriptor, which it must close, and the peer's address. It may call `stop`.

    When descriptors or memory run out, in accept(2) or in `on_accept`, the listener stays readable and the loop would
    spin. So the acceptor calls `on_exhausted` and pauses for `retry_delay`, while clients wait in the kernel's queue.
    When the listener has been shut down, it stops and calls `on_shutdown`.

    `on_ready` replaces `accept_pending` as the handler of the listener's events, so that C code can accept instead.
    `run_accept` gets the function that calls accept(2), so that it can run it as another user.
    """

    def __init__(
        self,
        loop: AcceptorLoop,
        fd: int,
        on_accept: Callable[[int, Any], object],
        on_exhausted: Callable[[OSError], object] = lambda _: None,
        *,
        on_shutdown: Callback = lambda: None,
        on_ready: Callback | None = None,
        run_accept: Callable[[Callable[[], Any]], Any] = lambda accept: accept(),
        batch: int = BATCH,
        retry_delay: float = RETRY_DELAY,
    ) -> None:
        self._loop, self.fd, self._batch, self._retry_delay = loop, fd, batch, retry_delay
        self._on_accept, self._on_exhausted = on_accept, on_exhausted
        self._on_shutdown, self._on_ready, self._run_accept = on_shutdown, on_ready, run_accept
        self._watching = False
        #: Ends the watch, or cancels the retry during a pause.
        self._cancel: Callback | None = None

    @property
    def started(self) -> bool:
        """Whether it is accepting, or will resume by itself after a pause."""
        return self._cancel is not None

    def start(self) -> None:
        """Start accepting, or end a pause early."""
        if not self._watching:
            self.stop()
            self._cancel = self._loop.on_readable(self.fd, self._on_ready or self.accept_pending)
            self._watching = True

    def stop(self) -> None:
        """Stop accepting. Call this before the listener is closed."""
        cancel, self._cancel, self._watching = self._cancel, None, False
        if cancel is not None:
            cancel()

    def accept_pending(self) -> bool:
        """Accept one batch of connections. Returns whether more may be ready."""
        try:
            return all(self._watching and self._accept_one() for _ in range(self._batch))
        except OSError as error:
            if error.errno not in _EXHAUSTED:
                raise
            if self._watching:
                self.stop()
                self._cancel = partial(self._loop.cancel, self._loop.call_later(self._retry_delay, self.start))
            self._on_exhausted(error)
            return False

    def accept_all(self) -> None:
        """Accept the queued connections even while it is stopped, as before the listener is closed. Raises OSError."""
        for _ in range(_MAX_QUEUED):
            if not self._accept_one():
                return

    def _accept_one(self) -> bool:
        try:
            fd, address = self._run_accept(view(self.fd)._accept)  # type: ignore[attr-defined]
        except OSError as error:
            if error.errno in _EXHAUSTED:
                raise
            if error.errno == errno.EINVAL:
                self.stop()
                self._on_shutdown()
            return error.errno not in (errno.EAGAIN, errno.EINVAL)  # other errors concern only one connection
        self._on_accept(fd, address)
        return True
