"""Makes a sandbox's protected files read-only or hidden again when they are replaced from outside.

Editors and `git config` save a file by renaming a new one over it, which removes the mount on the old one. The
sandbox's inotify instance reports that, and a forked process then restores the mount.
"""

import logging
import os
import select
import signal
from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from appswitch.linux.events import inotify, nonblocking
from appswitch.linux.process.processes import Exit
from appswitch.model.sandbox import layout
from appswitch.switch.registry import ProgramEntry
from appswitch.switch.supervisor.context import SupervisorContext
from appswitch.switch.supervisor.programs import mount_namespaces

log = logging.getLogger("appswitch.supervisor")

#: Seconds between two reads of one sandbox's events, so that a build cannot keep the supervisor busy.
_READ_INTERVAL = 0.02
#: Seconds until a failed fork is retried.
_RETRY_DELAY = 1.0


class ReplacedFiles:
    """Watches each sandbox. While it restores the mounts of one, the kernel queues that sandbox's events."""

    def __init__(self, context: SupervisorContext) -> None:
        self._loop = context.loop
        self._forks = context.forks
        self._private_dir = context.run_dir.stats
        self._watched: set[int] = set()

    def add(self, entry: ProgramEntry, *, may_have_missed_events: bool) -> None:
        if entry.number in self._watched or not entry.fds.get("sandbox"):
            return
        self._watched.add(entry.number)
        if may_have_missed_events:  # the previous supervisor may have read them
            self._restore(entry)
        else:
            self._watch(entry)

    def remove(self, entry: ProgramEntry) -> None:
        if entry.number in self._watched:
            self._watched.remove(entry.number)
            self._loop.forget(_inotify_of(entry))

    def _watch(self, entry: ProgramEntry, _: Exit | None = None) -> None:
        if entry.number in self._watched:
            self._loop.watch(_inotify_of(entry), select.EPOLLIN, partial(self._on_events, entry))

    def _on_events(self, entry: ProgramEntry, _: int) -> None:
        self._loop.forget(_inotify_of(entry))
        names = {os.fsencode(os.path.basename(path)) for path in layout.covers(entry.sandbox_layout())}
        is_concerned = False
        with suppress(BlockingIOError), nonblocking.interrupted(_inotify_of(entry)):
            is_concerned = inotify.concerns(_inotify_of(entry), names)
        if is_concerned:
            self._restore(entry)
        else:
            self._loop.call_later(_READ_INTERVAL, partial(self._watch, entry))

    def _restore(self, entry: ProgramEntry) -> None:
        if entry.number not in self._watched:
            return
        work = partial(_restore_in_child, entry, layout.covers(entry.sandbox_layout()), self._private_dir)
        try:
            self._forks.spawn(
                "appswitch-files", work, [entry.diags.queries], signal.SIGTERM, partial(self._watch, entry)
            )
        except OSError as error:
            log.error("%s: a replaced file is not protected yet: %s", entry.identity.label, error)
            self._loop.call_later(_RETRY_DELAY, partial(self._restore, entry))


def _inotify_of(entry: ProgramEntry) -> int:
    return entry.fds["sandbox"][1]


def _restore_in_child(entry: ProgramEntry, covers: dict[str, str], private_dir: str) -> None:
    from appswitch.features.sandbox.launch.root import cover_again  # a lazy one would load in the sandbox

    real_private_dir = os.path.realpath(private_dir)

    def restore(_: ProgramEntry) -> Iterator[str]:
        for path, access in covers.items():
            try:
                cover_again(path, access, real_private_dir)
            except FileNotFoundError:
                continue  # its creation will be another event
            except OSError as error:
                yield f"{path}: {error.strerror}"

    mount_namespaces.run_in_each([entry], restore, "a replaced file cannot be protected again")
