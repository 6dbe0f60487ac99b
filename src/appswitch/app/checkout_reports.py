"""Tells the switch where a copy's checkout is, and where the others are (`model/apps/folder_routing.py`).

The switch reads no user's files. So each command that starts a copy's programs reports them, and the runner reports
every change while the copy is up.
"""

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from appswitch.app.file import git_layout, releases
from appswitch.app.plan import Plan
from appswitch.app.store import records
from appswitch.control import client, state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ReportCheckouts
from appswitch.linux.events import inotify
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer

_CHANGES = inotify.CREATE | inotify.DELETE | inotify.MOVED_TO | inotify.CLOSE_WRITE
#: A new switch creates its socket before it answers, so a report is tried this often, at this interval in seconds.
_ATTEMPTS, _RETRY_INTERVAL = 50, 0.1
#: Seconds between two reports while changes cannot be watched, because the user's limits of inotify are reached.
_POLL_INTERVAL = 0.5


def report(run_dir: RunDir, plan: Plan) -> None:
    """Report the checkouts of a plan's repository. Raises SwitchError, also if they are too many."""
    folder = Path(plan.file).parent
    if not releases.link_in(folder):
        _send(run_dir, plan.digest, plan.application, [*roots_of(plan), *_recorded_roots(run_dir, folder)])


def roots_of(plan: Plan) -> list[Path]:
    """Return the folder whose clients reach a copy, followed by the repository's other checkouts that git knows.

    A confined copy has only its application's folder, because it could remove its `.git` to get a larger one.
    """
    root, *others = git_layout.checkout_roots(Path(plan.file).parent)
    return [Path(plan.sandbox.folder) if plan.sandbox else root, *others]


def _recorded_roots(run_dir: RunDir, folder: Path) -> list[Path]:
    """Return the other checkouts in which a copy was started, if git does not know the main folder."""
    if not _lacks_main_folder(folder):
        return []
    repository, own = git_layout.repository(folder), git_layout.root_of(folder)
    known = records.read_all(state_homes.known(os.environ, [run_dir]))
    folders = (Path(each.folder_path) for each in known if each.repository == str(repository))
    roots = (git_layout.root_of(each) for each in folders if git_layout.repository(each) == repository)
    return [root for root in roots if root != own]


def _lacks_main_folder(folder: Path) -> bool:
    places = git_layout.places(folder)
    return bool(places) and not git_layout.knows_main_folder(places[-1].common_dir)


def _send(run_dir: RunDir, digest: str, application: str, roots: list[Path]) -> None:
    request = ReportCheckouts(file=digest, application=application, roots=list(dict.fromkeys(map(str, roots))))
    with suppress(client.Unsupported):  # the previous release's switch does not route by folder
        client.request(run_dir, request)


class CheckoutWatch:
    """Reports again when a worktree is added, moved or removed, and when a new switch has adopted the copy."""

    def __init__(self, loop: EventLoop, run_dir: RunDir, plan: Plan, warn: Callable[[str], None]) -> None:
        """Raises OSError if the copy's folder is gone."""
        self._warn = warn
        self._run_dir, self._digest, self._application = run_dir, plan.digest, plan.application
        folder = Path(plan.file).parent
        self._own_root = roots_of(plan)[0]
        self._first_checkout = git_layout.root_of(folder)
        #: The copy's folder, wherever it is moved.
        self._folder_fd = os.open(folder, os.O_PATH | os.O_CLOEXEC)
        self._inotify = -1
        with suppress(OSError):
            self._inotify = inotify.create()
            loop.on_readable(self._inotify, self._on_events)
        self._must_poll = self._inotify < 0
        self._timer = Timer(loop, self._report)
        self._attempts_left = _ATTEMPTS
        #: The watch for a new run directory, while the switch is down.
        self._parent_watch: int | None = None
        self._report()

    def _on_events(self) -> None:
        names = (b"gitdir", os.fsencode(os.path.basename(self._run_dir.control)))
        with suppress(BlockingIOError):
            events = inotify.read_events(self._inotify)
            if any(
                mask & (inotify.IS_DIR | inotify.MOVE_SELF) or name in (b"", *names) or name.endswith(b".json")
                for mask, name in events
            ):
                self._attempts_left = _ATTEMPTS
                self._report()

    def _report(self) -> None:
        """Watch before reading, so that no change is missed."""
        folder = Path(os.readlink(f"/proc/self/fd/{self._folder_fd}"))
        self._watch(Path(self._run_dir.path), inotify.CREATE | inotify.DELETE | inotify.MOVED_TO | inotify.MOVE_SELF)
        self._watch(git_layout.root_of(folder), inotify.MOVE_SELF)
        for place in git_layout.places(folder):
            self._watch(place.common_dir, inotify.CREATE)
            self._watch(place.common_dir / "worktrees", _CHANGES)
            for git_dir in git_layout.worktree_git_dirs(place.common_dir):
                self._watch(git_dir, _CHANGES)
        roots = [self._own_root, *(root for root in git_layout.checkout_roots(folder) if root != self._first_checkout)]
        for home in state_homes.known(os.environ, [self._run_dir]) if _lacks_main_folder(folder) else ():
            self._watch(records.directory(home), inotify.MOVED_TO)
        roots += _recorded_roots(self._run_dir, folder)
        if self._must_poll:
            self._timer.start(_POLL_INTERVAL)
        try:
            _send(self._run_dir, self._digest, self._application, roots)
        except client.Refused as refusal:
            self._warn(f"localhost may lead from a new worktree to another copy, because {refusal}")
        except SwitchError:
            self._parent_watch = self._watch(Path(self._run_dir.path).parent, inotify.CREATE)
            self._attempts_left -= 1
            if self._attempts_left > 0:
                self._timer.start(_RETRY_INTERVAL)
        else:
            if self._parent_watch is not None:
                with suppress(OSError):  # that folder was removed
                    inotify.unwatch(self._inotify, self._parent_watch)
                self._parent_watch = None

    def _watch(self, folder: Path, events: int) -> int | None:
        try:
            return inotify.watch(self._inotify, str(folder), events)
        except OSError as error:  # if it does not exist now, its parent is watched
            self._must_poll |= error.errno == errno.ENOSPC
            return None
