"""Reports when the last descriptor of a socket is closed, in any process. An inotify(7) watch does not keep it open."""

import os
import struct
from collections.abc import Callable
from contextlib import suppress

from appswitch.linux import libc
from appswitch.trap.events import Events

_IN_CLOSE_WRITE = 0x8
#: struct inotify_event without a name: the watch, and the mask.
_EVENT = struct.Struct("=iI8x")
#: Watches count against a limit for each user, which editors and file watchers need too. Further listeners are checked
#: periodically.
MAX_WATCHES = 1024
#: The number of closes that are handled in one go, so that calls are served in between.
_BATCH_SIZE = 16


class CloseWatch:
    """Calls `on_close` with a watched socket's cookie. A socket may go unreported, so the caller must also poll."""

    def __init__(self, events: Events, on_close: Callable[[int], object]) -> None:
        self._events = events
        self._on_close = on_close
        self._fd = -1
        self._cookies: dict[int, int] = {}  # by watch

    def add(self, fd: int, cookie: int) -> None:
        if len(self._cookies) >= MAX_WATCHES:
            return
        with suppress(OSError):  # the user has too many watches or instances
            if self._fd < 0:
                self._fd = libc.call("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)
                self._events.on_readable(self._fd, self._read)
            watch = libc.call("inotify_add_watch", self._fd, f"/proc/self/fd/{fd}".encode(), _IN_CLOSE_WRITE)
            self._cookies[watch] = cookie

    def _read(self) -> None:
        for watch, _ in _EVENT.iter_unpack(os.read(self._fd, _BATCH_SIZE * _EVENT.size)):
            if (cookie := self._cookies.pop(watch, None)) is not None:
                with suppress(OSError):
                    libc.call("inotify_rm_watch", self._fd, watch)
                self._on_close(cookie)
