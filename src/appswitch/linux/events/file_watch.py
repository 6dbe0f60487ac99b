"""Reports that a path may have other contents, because its file, a link on the way to it, or a mount has changed."""

import os
import select
from collections.abc import Iterator
from contextlib import ExitStack, suppress

from appswitch.linux import libc
from appswitch.linux.events import inotify
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Callback

#: The length of a chain of links that is watched.
_MAX_LINKS = 8
_FOLDER_EVENTS = inotify.MOVE_SELF | inotify.DONT_FOLLOW
#: Removing or replacing a file changes its number of links, which is an attribute.
_FILE_EVENTS = _FOLDER_EVENTS | inotify.MODIFY | inotify.ATTRIB


class FileWatch:
    """Calls `on_change` once after each `start`, at the first change. The call may be spurious."""

    def __init__(self, loop: EventLoop, on_change: Callback) -> None:
        """Raises OSError if this user has no inotify instance or descriptor left."""
        self._on_change = on_change
        #: The path that is being watched.
        self.path: str | None = None
        with ExitStack() as resources:
            self._inotify = resources.enter_context(libc.closing_fd(inotify.create()))
            resources.callback(loop.on_readable(self._inotify, self._on_event))
            mounts = resources.enter_context(libc.closing_fd(os.open("/proc/self/mounts", os.O_RDONLY)))
            loop.watch(mounts, select.EPOLLPRI, lambda _events: self._on_event())
            resources.callback(loop.forget, mounts)
            self._resources = resources.pop_all()

    def start(self, path: str) -> None:
        """Watch a path. Raises OSError if its file is missing, or cannot be watched."""
        for folder, name in lookup_steps(path):
            step = os.path.join(folder, name)
            is_folder = os.path.isdir(step) and not os.path.islink(step)
            inotify.watch(self._inotify, step, _FOLDER_EVENTS if is_folder else _FILE_EVENTS)
        self.path = path

    def close(self) -> None:
        self._resources.close()

    def _on_event(self) -> None:
        with suppress(BlockingIOError):
            inotify.discard_events(self._inotify)
        if self.path is not None:
            self.path = None
            self._on_change()


def lookup_steps(path: str) -> Iterator[tuple[str, str]]:
    """Yield each folder and name on the way from a path's folder to its file, up to the first that is missing.

    Each is yielded before it is looked up, so that a caller who watches it misses no change.
    """
    folder = os.path.realpath(os.path.dirname(path))
    remaining = [os.path.basename(path)]
    links = 0
    while remaining and links <= _MAX_LINKS and os.path.isdir(folder):
        name = remaining.pop(0)
        if name not in ("", ".", ".."):
            yield folder, name
        found = os.path.normpath(os.path.join(folder, name))
        try:
            target = os.readlink(found)
        except OSError:  # it is no link
            folder = found
            continue
        links += 1
        remaining[:0] = target.split("/")
        if os.path.isabs(target):
            folder = "/"
