"""Finds a user's runs, whichever shell has started them, and tells what has become of their folders and switches.

A run's directory (`store/state.py`) is in the state home of the shell that started it. Other shells find it through the
recorded state homes, and through its runner, whose standard error is a file in that directory.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, cached_property, partial
from pathlib import Path

from appswitch.app import plan, session
from appswitch.app.copy import reconcile
from appswitch.app.copy.reconcile import Existing
from appswitch.app.file import git_layout, loader, releases, start_command
from appswitch.app.parts import readiness
from appswitch.app.sandbox.store import ConfinementStore
from appswitch.app.store import earlier_files, identity, registry, state
from appswitch.app.store.records import CopyRecord, Origin
from appswitch.app.store.registry import CopyRegistry
from appswitch.app.store.settings import RepositorySettings
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import client, paths, state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.control.requests import ListPrograms
from appswitch.launch import confine
from appswitch.linux import folder_id
from appswitch.linux.folder_id import FolderId
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import own_processes, procfs
from appswitch.model.apps import app_tags
from appswitch.util.text.diagnostics import warn


@dataclass(eq=False)
class Run:
    """A copy's present or last run under one switch. It has no `record` if an earlier release has started it."""

    state: StateDir
    status: RunStatus
    record: CopyRecord | None = None

    @property
    def name(self) -> str:
        return self.status.name

    @property
    def file(self) -> Path:
        return Path(self.status.file)

    @property
    def digest(self) -> str:
        return self.status.digest

    @property
    def run_dir(self) -> RunDir:
        return self.state.run_dir

    @cached_property
    def origin(self) -> Origin:
        """How it was started. If that is not stored, only its switch is known."""
        if self.record is not None:
            return self.record.origins[str(self.state.path)]._replace(run_dir=self.run_dir.path)
        origin = earlier_files.origin(self.state.path, self.run_dir.path)
        if origin.folder is None and not self.status.ended:
            with suppress(SwitchError):  # a runner that is asked restores the file, if the logs were deleted
                session.current_status(self.state, self.status)
            origin = earlier_files.origin(self.state.path, self.run_dir.path)
        return origin._replace(run_dir=self.run_dir.path)

    def is_live(self) -> bool:
        """Return whether it is running, or its runner was killed and may have left parts behind."""
        return (not self.status.ended and self.status.is_of_this_boot) or self.state.has_runner()

    def is_folder_gone(self) -> bool:
        return is_folder_gone(self.file.parent, self.origin.folder)

    def is_cut_off(self) -> bool:
        """Return whether it has lost its switch for good, as after a logout."""
        try:
            if not client.is_up(self.run_dir, uid=os.geteuid()):
                return not os.path.isdir(self.run_dir.standby)
            known = {each.pid for each in readiness.observe(self.run_dir, self.digest).own_programs(self.digest)}
        except SwitchError:  # the switch is busy or restarting
            return False
        parts = self.status.parts
        registered = {row.pid for row in parts if row.pid and row.namespace and not procfs.is_exiting(row.pid)}
        return bool(registered) and not registered & known

    def current_status(self, *, for_stopping: bool = False) -> RunStatus:
        """Return its status, from its runner if it has one, and print any warning.

        A runner of an incompatible release is such a warning, unless the status is `for_stopping` it.
        """
        try:
            status, warning = session.current_status(self.state, self.status, for_stopping=for_stopping)
        except session.IncompatibleRunner as error:
            status, warning = self.status, str(error)
        if warning:
            warn(warning)
        return status


class UserCopies:
    """The user's switches, state homes, records and runs. Each is looked up once, until `refresh`.

    `run_dir` is the value of --run-dir. If that or its variable names a switch, only the runs of that one count.
    """

    def __init__(self, run_dir: str | None) -> None:
        self.run_dir_option = run_dir
        self.is_switch_named = paths.explicit_run_dir(run_dir, os.environ) is not None
        self._origin_for = cache(origin_for)
        self._runs_in = cache(self._read_runs)

    def refresh(self) -> None:
        self._origin_for.cache_clear()
        self._runs_in.cache_clear()
        for name in ("run_dirs", "homes", "registry", "confinements", "runs", "_runners"):
            vars(self).pop(name, None)

    @cached_property
    def run_dirs(self) -> list[RunDir]:
        """The run directories of all switches that may hold copies, starting with the one in use now."""
        uid = os.geteuid()
        if named := paths.explicit_run_dir(self.run_dir_option, os.environ):
            return [named]
        candidates = [paths.user_run_dir(os.environ, uid), *paths.default_run_dirs(uid)]
        if (connection := client.find(None, os.environ, uid)) is not None:
            with connection:
                candidates.insert(0, connection.run_dir)
        return list(dict.fromkeys(candidates))

    @cached_property
    def homes(self) -> list[str]:
        """All state homes of this user that can be found, starting with that of this shell."""
        return _homes(os.environ, self.run_dirs, self._runners)

    @cached_property
    def registry(self) -> CopyRegistry:
        return CopyRegistry(self.homes)

    @cached_property
    def confinements(self) -> ConfinementStore:
        return ConfinementStore(self.homes)

    @cached_property
    def runs(self) -> list[Run]:
        """All runs, even those that have ended, and those of switches that were the default in another shell."""
        others = [] if self.is_switch_named else filter(None, map(self._default_switch, self._runners))
        return self.runs_under(list(dict.fromkeys([*self.run_dirs, *others])))

    def runs_under(self, run_dirs: Sequence[RunDir]) -> list[Run]:
        found: dict[Path, Run] = {}
        for home in _homes(os.environ, run_dirs, self._runners):
            for run_dir in run_dirs:
                for run in self._runs_in(run_dir, home):
                    found.setdefault(run.state.path, run)
        return list(found.values())

    def live_runs(self) -> list[Run]:
        return [run for run in self.runs if run.is_live()]

    def enclosing(self) -> Run | None:
        """Return the run to which this process belongs, as a command of `app run` or as a part, or None."""
        if not confine.is_nested():
            return None
        namespace = program_cgroup.of_group(os.getpid()) or procfs.network_namespace(os.getpid())
        likely_name = os.environ.get(plan.APP_VARIABLE)
        for run in sorted(self.runs, key=lambda each: each.name != likely_name):
            if run.name == likely_name or run.is_live():
                session.trust_runners_switch(run.state)
                with suppress(SwitchError):  # its switch is down
                    programs = readiness.observe(run.run_dir, run.digest).own_programs(run.digest)
                    if any(program.namespace == namespace for program in programs):
                        return run
        return None

    def settings_of(self, folder: Path) -> RepositorySettings:
        """Return the settings of a folder's repository, which follow a move of that."""
        return RepositorySettings(folder, self.homes, partial(self._former_repositories, folder))

    def is_in_folder(self, run: Run, folder: Path) -> bool:
        """Return whether a run was started in this folder, even if that had another path then."""
        is_same = reconcile.is_same_folder(run.origin.folder, registry.identity_of(folder))
        return is_same or self._has_record_in(run, folder)

    def present_file(self, run: Run, folder: Path) -> Path:
        """Return the path that a run's file has now, if its folder was moved to `folder`."""
        return folder / run.file.name if self.is_in_folder(run, folder) else run.file

    def of_file(self, runs: Sequence[Run], file: Path, name: str | None = None) -> list[Run]:
        """Return those of the runs that are of this file, under any name, and even if it was moved or renamed.

        The `name` that the command means, if it is known, helps to recognize a run of another release folder.
        """
        origin = self._origin_for(file)
        return [run for run in runs if reconcile.runs_file(self._outline(run, file, name), str(file), origin)]

    def describe(self, run: Run, file: Path, name: str | None = None) -> Existing:
        """Return what the files tell of a run, for a command on `file`. Neither its runner nor its switch is asked."""
        existing = self._outline(run, file, name)
        if not self.may_be_meant(existing, file, name):
            return existing  # the folder of an unrelated copy is not touched, because its file system may hang
        return existing._replace(is_folder_gone=run.is_folder_gone())

    def may_be_meant(self, existing: Existing, file: Path, name: str | None) -> bool:
        """Return whether a copy has the name or the file that a command means."""
        return existing.name == name or reconcile.runs_file(existing, str(file), self._origin_for(file))

    def not_running_message(self, name: str) -> str:
        """Return the "not running" message. It lists other copies, because the user may have meant one of those."""
        others = [run.name for run in self.live_runs() if run.name != name]
        hint = f"; `appswitch app ps --all` lists {', '.join(others[:5])}" if others else ""
        return f"{name} is not running{hint}"

    @cached_property
    def _runners(self) -> list[Path]:
        return _runners()

    def _read_runs(self, run_dir: RunDir, home: str) -> list[Run]:
        saved = state.runs(run_dir, home)
        return [Run(each, status, self.registry.of_run(each.path, status.file)) for each, status in saved]

    def _outline(self, run: Run, file: Path, name: str | None) -> Existing:
        return Existing(
            run.name,
            run.status.file,
            run.origin,
            is_file_gone=not start_command.file_exists(file.with_name(run.file.name)),
            is_pinned_release=_is_pinned_release(run, file, name),
            is_alternative=_are_alternatives(run.file, file),
            has_record_here=self._has_record_in(run, file.parent),
        )

    def _has_record_in(self, run: Run, folder: Path) -> bool:
        return run.record is not None and bool(identity.evidence(run.record, self.registry.site_of(folder)))

    def _default_switch(self, path: Path) -> RunDir | None:
        """Return the run directory of the run with the directory `path`, unless the user has named it."""
        recorded = (each.origins[str(path)] for each in self.registry.records if str(path) in each.origins)
        origin = next(recorded, None) or earlier_files.origin(path, "")
        return RunDir(origin.run_dir) if origin.has_default_switch else None

    def _former_repositories(self, folder: Path) -> list[Path]:
        unrecorded = (run for run in self.runs if run.record is None and not run.origin.is_sandboxed)
        moved = (
            Path(run.origin.repository)
            for run in unrecorded
            if self.is_in_folder(run, folder)
            and registry.has_moved(run.origin.repository, str(run.file.parent), folder)
        )
        return [*self.registry.former_repositories(folder), *moved]


def homes(environ: Mapping[str, str], run_dirs: Sequence[RunDir]) -> list[str]:
    """Return all state homes of this user that can be found, starting with that of `environ`."""
    return _homes(environ, run_dirs, _runners())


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
    return registry.identity_of((releases.link_in(file.parent) or file).parent)


def origin_for(file: Path) -> Origin:
    """Return those fields of a new run's origin that depend on its file alone."""
    return Origin(
        "",
        registry.identity_of(file.parent),
        has_default_file=registry.is_default_file(file),
        repository=str(git_layout.repository(file.parent)),
        file=str(file),
    )


def is_folder_gone(folder: Path, known: FolderId | None) -> bool:
    """Return whether a folder was removed, moved or replaced. One that cannot be inspected is not gone."""
    try:
        current = folder_id.of(folder)
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    if releases.link_in(folder):  # another folder there is the next release
        return False
    return known is not None and not known.matches(current)


def _are_alternatives(one: Path, other: Path) -> bool:
    """Return whether one path stands for a start command, and the other is a Procfile, which that would replace."""
    return any(map(start_command.is_command, (one, other))) and any(map(loader.is_procfile, (one, other)))


def _is_pinned_release(run: Run, file: Path, name: str | None) -> bool:
    """Return whether a run has the real path of one of the file's releases, as if it is older than the link."""
    if (release := releases.release_of(run.file.parent, file.parent)) is None:
        return False
    return run.name == name or (run.origin.has_default_name and release.parent.name == releases.RELEASES_FOLDER)


def _homes(environ: Mapping[str, str], run_dirs: Sequence[RunDir], runners: Sequence[Path]) -> list[str]:
    return list(dict.fromkeys([*state_homes.known(environ, run_dirs), *map(state.home_of, runners)]))


def _runners() -> list[Path]:
    """Return the directory of each run that has a runner."""
    found = []
    for pid in own_processes.find([app_tags.RUNNER]):
        with suppress(OSError):
            log = Path(os.readlink(f"/proc/{pid}/fd/2"))
            if state.is_runner_log(log) and os.path.samefile(log, f"/proc/{pid}/fd/2"):
                found.append(log.parent)
    return found
