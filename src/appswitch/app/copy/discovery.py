"""Finds a user's copies, whichever shell has started them, and tells what has become of their folders and switches.

A copy's directory (`state.py`) is in the state home of the shell that started it. Other shells find it through the
recorded state homes, and through its runner, whose standard error is a file in that directory.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app import plan, session
from appswitch.app.copy import reconcile
from appswitch.app.copy.reconcile import Existing, Origin
from appswitch.app.file import git_layout, loader, releases, start_command
from appswitch.app.parts import readiness
from appswitch.app.store import state
from appswitch.app.store.state import CopyRecord, StateDir
from appswitch.control import client, state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ListPrograms
from appswitch.linux import folder_id
from appswitch.linux.folder_id import FolderId
from appswitch.linux.process import own_processes, procfs
from appswitch.model.apps import app_tags

Copy = tuple[StateDir, CopyRecord]


def homes(environ: Mapping[str, str], run_dirs: Sequence[RunDir]) -> list[str]:
    """Return all state homes of this user that can be found, starting with that of `environ`."""
    return _homes(environ, run_dirs, _runners())


def copies(environ: Mapping[str, str], run_dirs: Sequence[RunDir], *, other_defaults: bool) -> list[Copy]:
    """Return this user's copies under these switches, whether running or not.

    With `other_defaults`, add the running copies of switches that were the default in another environment.
    """
    runners = _runners()
    if other_defaults:
        run_dirs = [*run_dirs, *filter(None, map(_default_switch, runners))]
    found: dict[Path, Copy] = {}
    for home in _homes(environ, run_dirs, runners):
        for run_dir in run_dirs:
            for copy, record in state.copies(run_dir, home):
                found.setdefault(copy.path, (copy, record))
    return list(found.values())


def of_file(candidates: Sequence[Copy], file: Path, name: str | None = None) -> list[Copy]:
    """Return those of the copies that run this file, under any name, and even if it was moved or renamed.

    The `name` that the command means, if it is known, helps to recognize a copy of another release folder.
    """
    origin = origin_for(file)
    return [each for each in candidates if reconcile.runs_file(describe(*each, file, name), str(file), origin)]


def describe(copy: StateDir, record: CopyRecord, file: Path, name: str | None = None) -> Existing:
    """Return what the files tell of a copy, for a command on `file`. Neither its runner nor its switch is asked."""
    origin = origin_of(copy, record)
    existing = Existing(
        record.name,
        record.file,
        origin,
        is_file_gone=not start_command.file_exists(file.with_name(os.path.basename(record.file))),
        is_pinned_release=_is_pinned_release(record, origin, file, name),
        is_alternative=_are_alternatives(Path(record.file), file),
    )
    if record.name != name and not reconcile.runs_file(existing, str(file), origin_for(file)):
        return existing  # the folder of an unrelated copy is not touched, because its file system may hang
    return existing._replace(is_folder_gone=is_folder_gone(record, origin))


def _are_alternatives(one: Path, other: Path) -> bool:
    """Return whether one path stands for a start command, and the other is a Procfile, which that would replace."""
    return any(map(start_command.is_command, (one, other))) and any(map(loader.is_procfile, (one, other)))


def _is_pinned_release(record: CopyRecord, origin: Origin, file: Path, name: str | None) -> bool:
    """Return whether a copy has the real path of one of the file's releases, as if it is older than the link."""
    if (release := releases.release_of(Path(record.file).parent, file.parent)) is None:
        return False
    return record.name == name or (origin.has_default_name and release.parent.name == releases.RELEASES_FOLDER)


def has_programs(run_dir: RunDir, file: Path) -> bool:
    """Return whether a switch has programs of a file under exactly this path, such as those of exported units."""
    with suppress(SwitchError):
        for row in client.request(run_dir, ListPrograms())["result"]:
            labels = (row["name"] or "").split(".")  # a part may have a subdomain of its copy's name
            digests = {plan.digest(str(file), ".".join(labels[start:])) for start in range(len(labels))}
            if row["uid"] == os.geteuid() and digests & app_tags.file_digests(app_tags.pairs(row["tags"])):
                return True
    return False


def lasting_folder(file: Path) -> FolderId | None:
    """Return the identity of a file's folder, or of the one with its `current` link. Return None if that is gone."""
    link = releases.link_in(file.parent)
    with suppress(OSError):
        return folder_id.of((link or file).parent)
    return None


def origin_for(file: Path) -> Origin:
    """Return those fields of a new copy's origin that depend on its file alone."""
    folder = None
    with suppress(OSError):
        folder = folder_id.of(file.parent)
    is_default = start_command.is_command(file) or loader.locate(file.parent) == file
    return Origin("", folder, has_default_file=is_default, repository=str(git_layout.repository(file.parent)))


def origin_of(copy: StateDir, record: CopyRecord) -> Origin:
    """Return how a copy was started. If that is not stored, only its switch is known."""
    if (origin := state.read_origin(copy.path)) is None and not record.ended:
        with suppress(SwitchError):
            session.current_status(copy, record)  # a runner that is asked restores the file, if the logs were deleted
        origin = state.read_origin(copy.path)
    return origin._replace(run_dir=copy.run_dir.path) if origin else Origin(copy.run_dir.path)


def is_folder_gone(record: CopyRecord, origin: Origin) -> bool:
    """Return whether a copy's folder was removed, moved or replaced. One that cannot be inspected is not gone."""
    try:
        current = folder_id.of(os.path.dirname(record.file))
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    if releases.link_in(Path(record.file).parent):  # another folder there is the next release
        return False
    return origin.folder is not None and not origin.folder.matches(current)


def is_cut_off(copy: StateDir, record: CopyRecord) -> bool:
    """Return whether a copy has lost its switch for good, as after a logout."""
    try:
        if not client.is_up(copy.run_dir, uid=os.geteuid()):
            return not os.path.isdir(copy.run_dir.standby)
        known = {program.pid for program in readiness.observe(copy.run_dir, record.digest).own_programs(record.digest)}
    except SwitchError:  # the switch is busy or restarting
        return False
    registered = {row.pid for row in record.parts if row.pid and row.namespace and not procfs.is_exiting(row.pid)}
    return bool(registered) and not registered & known


def _homes(environ: Mapping[str, str], run_dirs: Sequence[RunDir], runners: Sequence[Path]) -> list[str]:
    return list(dict.fromkeys([*state_homes.known(environ, run_dirs), *map(state.home_of, runners)]))


def _runners() -> list[Path]:
    """Return the directory of each copy that has a runner."""
    found = []
    for pid in own_processes.find([app_tags.RUNNER]):
        with suppress(OSError):
            log = Path(os.readlink(f"/proc/{pid}/fd/2"))
            if state.is_runner_log(log) and os.path.samefile(log, f"/proc/{pid}/fd/2"):
                found.append(log.parent)
    return found


def _default_switch(path: Path) -> RunDir | None:
    """Return the run directory of the copy with the directory `path`, unless the user has named it."""
    origin = state.read_origin(path)
    return RunDir(origin.run_dir) if origin and origin.has_default_switch else None
