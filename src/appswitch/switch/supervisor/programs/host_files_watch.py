"""Has each program's own files of /etc renewed (`host_files_renewal`) when the host changes its own.

Network managers replace /etc/resolv.conf with rename(2), which removes the mounts on it. inotify(7) reports that, and a
forked process then enters the programs' mount namespaces one by one. Each user's programs get a process of their own,
so that one user's hanging mounts delay nobody else.
"""

import logging
import os
import select
import signal
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import chain

from appswitch.control.paths import RunDir
from appswitch.launch import host_files
from appswitch.linux.events import inotify
from appswitch.linux.events.file_watch import lookup_steps
from appswitch.linux.process.processes import Exit
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.programs import host_files_renewal, mount_namespaces

log = logging.getLogger("appswitch.supervisor")

_EVENTS = inotify.CLOSE_WRITE | inotify.MOVED_TO | inotify.CREATE


class HostFiles:
    def __init__(self, context: SupervisorContext) -> None:
        self._run_dir = context.run_dir
        self._registry = context.registry
        self._loop = context.loop
        self._forks = context.forks
        self._fd = -1
        self._watches: set[int] = set()
        self._names: set[bytes] = set()
        #: The users whose programs are being renewed, each with whether the files have changed again meanwhile.
        self._running: dict[int, bool] = {}

    def open(self) -> None:
        """Start watching, and catch up with changes that happened while no supervisor was running."""
        try:
            self._fd = inotify.create()
            inotify.watch(self._fd, os.path.dirname(host_files.RESOLV_CONF), _EVENTS)
        except OSError as error:
            log.warning("programs lose their names when the host replaces %s: %s", host_files.RESOLV_CONF, error)
            return
        self._loop.watch(self._fd, select.EPOLLIN, self._on_events)
        self._on_change()

    def _on_events(self, _: int) -> None:
        if inotify.concerns(self._fd, self._names):
            self._on_change()

    def _on_change(self) -> None:
        self._update_watches()
        for uid in {entry.identity.uid for entry in self._registry.entries.values()}:
            self._renew_in_child(uid)

    def _update_watches(self) -> None:
        """Watch the files, and each folder and link through which those that are links lead."""
        steps = (step for path in host_files_renewal.copied_paths() for step in lookup_steps(path))
        watches = set()
        self._names = {b""}  # an event of a watched file has no name
        for folder, name in chain(map(os.path.split, host_files.OVERRIDDEN), steps):
            self._names.add(os.fsencode(name))
            try:
                watches.add(inotify.watch(self._fd, folder, _EVENTS))
            except OSError as error:
                log.warning("programs will not see changes of the host's files in %r: %s", folder, error.strerror)
        # A file that is a mount, as in a container, is written through another folder, which alone would report it.
        for path in host_files_renewal.copied_paths():
            with suppress(OSError):  # it does not exist
                watches.add(inotify.watch(self._fd, path, inotify.CLOSE_WRITE))
        for number in self._watches - watches:
            with suppress(OSError):  # the folder has been removed
                inotify.unwatch(self._fd, number)
        self._watches = watches

    def _renew_in_child(self, uid: int) -> None:
        if uid in self._running:
            self._running[uid] = True
            return
        # Skip containers, whose files come from their engine.
        entries = [entry for entry in self._registry.entries.values() if entry.container is None]
        if not (entries := [entry for entry in entries if entry.identity.uid == uid]):
            return
        keep = [entry.diags.queries for entry in entries if entry.attached]  # sockets in their network namespaces
        work = partial(_renew, entries, self._run_dir)
        try:
            self._forks.spawn("appswitch-etc", work, keep, signal.SIGTERM, partial(self._on_exit, uid))
        except OSError as error:
            log.error("programs do not see what the host's %s says now: %s", host_files.RESOLV_CONF, error)
            return
        self._running[uid] = False

    def _on_exit(self, uid: int, _: Exit) -> None:
        if self._running.pop(uid):
            self._renew_in_child(uid)


def _renew(entries: Iterable[ProgramEntry], run_dir: RunDir) -> None:
    renewal = host_files_renewal.Renewal(run_dir)
    mount_namespaces.run_in_each(entries, renewal.apply, "the files of /etc cannot follow the host's")
