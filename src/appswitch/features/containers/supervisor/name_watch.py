"""Follows the names of running Docker containers, which `docker rename` and `docker network connect --alias` change.

They come from Docker's own record of the container, which the container cannot write. A neighbour with an allow list
resolves them from the service table (`table/containers/neighbour_names.py`).

After `docker rename`, the old name resolves too, because a container's identity is fixed when it starts.

A neighbour's allow list needs no entry for a new name. An alias of `docker network connect --link` does need an
entry, and so does a name that a Podman container gets while it runs.
"""

import logging
import os
import select
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.features.containers.engines import docker, name_sources
from appswitch.linux import libc
from appswitch.linux.events import inotify
from appswitch.linux.isolation import untrusted
from appswitch.linux.process import procfs
from appswitch.switch.loop import SupervisorLoop

log = logging.getLogger("appswitch.supervisor")

_Names = list[tuple[str, str]]


class _Watch(NamedTuple):
    """The inotify watch of a container's folder, whose path leads through `root`, Docker's root directory."""

    number: int
    root: int
    folder: Path


class NameWatch:
    """`on_change` gets the ID of an engine namespace whose names have changed, and should call `names`."""

    def __init__(self, loop: SupervisorLoop, on_change: Callable[[int], None]) -> None:
        self._loop = loop
        self._on_change = on_change
        self._notifications = -1
        self._watches: dict[int, _Watch] = {}
        self._names: dict[int, _Names | None] = {}

    def names(self, id_: int, pid: int, folder: str) -> _Names | None:
        """Watch the folder of the container with this first process, and return its names, or None if unknown."""
        if id_ not in self._names:
            self._names[id_] = None
            try:
                self._watches[id_] = self._watch(pid, folder)
            except OSError as error:
                log.warning("allow lists will not know the names that a container gets later (%s): %s", folder, error)
            else:
                self._read(id_)
        return self._names[id_]

    def forget(self, id_: int) -> None:
        self._names.pop(id_, None)
        if (watch := self._watches.pop(id_, None)) is not None:
            os.close(watch.root)
            # A container that restarts may already have its next engine namespace, which shares the watch.
            if all(other.number != watch.number for other in self._watches.values()):
                with suppress(OSError):  # the folder has been removed
                    inotify.unwatch(self._notifications, watch.number)
        if not self._watches and self._notifications >= 0:
            self._loop.close_later([self._notifications])
            self._notifications = -1

    def _watch(self, pid: int, folder: str) -> _Watch:
        if self._notifications < 0:
            self._notifications = inotify.create()
            self._loop.watch(self._notifications, select.EPOLLIN, self._on_notification)
        # The parent is containerd's shim, which sees Docker's files even if the switch has other mounts.
        with libc.closing_fd(untrusted.open_root_process(procfs.parent(pid))) as shim:
            root = os.open("root", os.O_PATH | os.O_CLOEXEC, dir_fd=shim)
        path = Path(f"/proc/self/fd/{root}", folder.lstrip("/"))
        try:
            return _Watch(inotify.watch(self._notifications, str(path), inotify.MOVED_TO), root, path)
        except OSError:
            os.close(root)
            raise

    def _read(self, id_: int) -> bool:
        """Read an engine namespace's names, and return whether they have changed."""
        before = self._names[id_]
        with suppress(*docker.READ_ERRORS):  # the container is being removed
            self._names[id_] = name_sources.engine_names(docker.current_names(self._watches[id_].folder), "docker")
        return self._names[id_] != before

    def _on_notification(self, _events: int) -> None:
        try:
            reported = inotify.watches_about(self._notifications, docker.NAMES_FILE.encode())
        except OSError:  # the last watch was forgotten in this turn of the loop
            return
        affected = [id_ for id_, watch in self._watches.items() if reported is None or watch.number in reported]
        for id_ in [each for each in affected if self._read(each)]:
            self._on_change(id_)
