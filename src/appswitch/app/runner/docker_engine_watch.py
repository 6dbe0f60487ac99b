"""Tells a runner whether Docker's engine is up, and when that starts a container. It never blocks, and never polls.

It keeps one request for events open. While the engine is down, it waits for the engine's socket to appear.
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress

from appswitch.features.docker import contexts, filters
from appswitch.features.docker.endpoints import ApiCall
from appswitch.features.docker.engine import DockerEngine
from appswitch.features.docker.settings import DockerError
from appswitch.linux.events import inotify
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer

_STARTS = ApiCall("GET", "", ("events",), (("filters", filters.encode({"type": ["container"], "event": ["start"]})),))
#: Seconds from a change in the socket's folder to the next attempt, and from the end of a connection.
_AFTER_CHANGE, _AFTER_END = 0.02, 1.0


class EngineWatch:
    """Watches the engine at `path`. `on_change` is called after each event, and after each change of the attributes."""

    def __init__(self, loop: EventLoop, path: str, on_change: Callable[[], None]) -> None:
        self._loop, self._path, self._on_change = loop, path, on_change
        self._sock: socket.socket | None = None
        self._inotify: int | None = None
        self._retry = Timer(loop, self.connect)
        self.is_up = False
        #: Why the engine is down. If neither attribute is set, its answer is awaited.
        self.problem = ""

    def connect(self, *, wake: bool = False) -> None:
        """Ask the engine, unless that is done. Only with `wake` may that make systemd start it."""
        if self._sock is not None:
            return
        self._retry.cancel()
        self._watch_folders()  # before the attempt, so that no change is missed
        try:
            if not wake and contexts.is_asleep(self._path):
                raise DockerError("Docker's engine is stopped")
            with DockerEngine(self._path, 0).connect() as sock:
                sock.sendall(f"GET {_STARTS.target} HTTP/1.0\r\n\r\n".encode())
                self._sock = sock.dup()
        except (DockerError, OSError) as error:
            self.problem = str(error)
        else:
            self.problem = ""
            self._retry.cancel()
            self._forget_folders()
            self._loop.on_readable(self._sock.fileno(), self._on_readable)
        self._on_change()

    def close(self) -> None:
        self._retry.cancel()
        self._forget_folders()
        if self._sock is not None:
            self._loop.forget(self._sock.fileno())
            self._sock.close()
        self._sock, self.is_up = None, False

    def _on_readable(self) -> None:
        assert self._sock is not None
        data = b""
        with suppress(OSError):
            data = self._sock.recv(1 << 16)
        if data:
            self.is_up = True
        else:
            self.close()
            self.problem = f"Docker's engine at {self._path} has closed the connection: try again"
            self._retry.start(_AFTER_END)
            self._watch_folders()
        self._on_change()

    def _watch_folders(self) -> None:
        """Try again after a change in the nearest existing folder of the socket, or among systemd's units."""
        folder = os.path.dirname(os.path.realpath(self._path))
        while not os.access(folder, os.R_OK) and folder != "/":
            folder = os.path.dirname(folder)
        try:
            if self._inotify is None:
                self._inotify = inotify.create()
                self._loop.on_readable(self._inotify, self._on_folder_change)
            for each in filter(os.path.isdir, (folder, contexts.ACTIVE_UNITS)):
                inotify.watch(self._inotify, each, inotify.CREATE | inotify.MOVED_TO | inotify.ATTRIB)
        except OSError:  # the user has no instance or watch left
            self._retry.start(_AFTER_END)

    def _on_folder_change(self) -> None:
        assert self._inotify is not None
        inotify.discard_events(self._inotify)
        self._retry.start(_AFTER_CHANGE)

    def _forget_folders(self) -> None:
        if self._inotify is not None:
            self._loop.forget(self._inotify)
            os.close(self._inotify)
            self._inotify = None
