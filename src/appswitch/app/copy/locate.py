"""Resolves a command line into the `Copy` that it means, or for a command that starts nothing into a `Run`.

The application is the nearest file or remembered command, from the current folder or from --file. While a run is live,
it says what is in use there, even if its folder was moved or its file has gone.
"""

import os
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

from appswitch.app.copy import discovery
from appswitch.app.copy.choices import Choices
from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.copy.remembered_commands import RememberedCommands
from appswitch.app.file import loader, releases, start_command
from appswitch.app.sandbox.confiner import Confiner, opener_for
from appswitch.app.store.state import RunStatus, StateDir
from appswitch.control import paths
from appswitch.control.errors import SwitchError
from appswitch.util.text.diagnostics import print_stderr


class Copy(NamedTuple):
    """The copy that a command means. It may not exist yet."""

    file: Path  # the path that identifies it, which may lead through a `current` link, or stand for a command
    name: str
    command: Sequence[str]  # the words of its start command, if it has one
    confiner: Confiner
    running: Run | None  # the run with a runner that it continues, which may have been renamed or moved
    choices: Choices
    copies: UserCopies

    @property
    def kept_env_files(self) -> list[Path] | None:
        """The files of --env-file that its run has. Those in its folder have moved with that."""
        if self.running is None or (files := self.running.origin.env_files) is None:
            return None
        old, new = self.running.file.parent, self.file.parent
        return [new / path.relative_to(old) if path.is_relative_to(old) else path for path in map(Path, files)]

    @property
    def env_files(self) -> Sequence[Path] | None:
        return self.kept_env_files if self.choices.env_files is None else self.choices.env_files


class Locator:
    """Answers what one command line refers to. The methods raise SwitchError."""

    def __init__(self, choices: Choices) -> None:
        self.choices = choices
        self.copies = UserCopies(choices.run_dir)
        self.commands = RememberedCommands(self.copies, ends_sandbox=choices.sandbox.is_on is False)

    # Copies

    def default_copy(self, *, is_up: bool = False, file: Path | None = None, command: Sequence[str] = ()) -> Copy:
        """Return the copy that --as names, or else the folder's default one. With `is_up`, options change its sandbox.

        `file` and `command` replace those that the folder has.
        """
        file = self._identifying_path(file) if file else self._require_file(is_up=True)
        confiner = Confiner(self.copies, self.choices, file, self._typed_path, is_up=is_up)
        name = self.choices.name or confiner.default_name()
        remembered = () if command else self._command_for_up(file, name)
        confiner.inherit_command(remembered)
        return self._copy(file, name, confiner, command or remembered)

    def copy_in_use(self) -> Copy:
        """Like `default_copy`, but without --as prefer one that runs, even if it has another name."""
        file = self._require_file()
        confiner = Confiner(self.copies, self.choices, file, self._typed_path)
        name = self.choices.name or confiner.default_name()
        live = self.copies.of_file(self.copies.live_runs(), file, name)
        if live and self.choices.name is None:
            run = _preferred(live, name)[0]
            existing = self.copies.describe(run, file, name)
            has_left_folder = existing.is_folder_gone or existing.is_pinned_release
            if not (run.origin.has_default_name and has_left_folder):  # else it is named anew
                name = run.name
        return self._copy(file, name, confiner, self._command_in_use(file, name))

    def copy_for_units(self) -> Copy:
        """Like `default_copy`, but keep a `current` link in the path even while the real path is in use."""
        file = self._require_file(is_up=True)
        if start_command.is_command(file):
            raise SwitchError(
                f"{file.parent} has only a remembered command, which units could lose: write it into an app.toml, or "
                "give --file a Procfile"
            )
        file = (releases.through_link(file.parent, self._typed_path) or file.parent) / file.name
        confiner = Confiner(self.copies, self.choices, file, self._typed_path)
        return self._copy(file, self.choices.name or confiner.default_name(), confiner, ())

    def copy_of(self, run: Run) -> Copy:
        """Return the copy of a run, as its folder describes it now."""
        file = run.file if run.is_live() else self._require_file()
        confiner = Confiner(self.copies, self.choices, file, file)
        return Copy(file, run.name, self._command_in_use(file, run.name), confiner, None, self.choices, self.copies)

    def _copy(self, file: Path, name: str, confiner: Confiner, command: Sequence[str]) -> Copy:
        running = self._running(file, name)
        is_chosen = running or self.choices.path is not None
        if not is_chosen and (notice := loader.unused_file_message(loader.canonical(file), self._search_start)):
            print_stderr(notice)
        return Copy(file, name, command, confiner, running, self.choices, self.copies)

    def _running(self, file: Path, name: str) -> Run | None:
        running = [run for run in self.copies.of_file(self.copies.live_runs(), file, name) if run.state.has_runner()]
        renamed = [run for run in running if run.origin.has_default_name and self.choices.name is None]
        return next((run for run in running if run.name == name), renamed[0] if renamed else None)

    def _command_for_up(self, file: Path, name: str) -> Sequence[str]:
        """Return the start command that a path stands for, if any: the remembered one, or else that of its run."""
        if not start_command.is_command(file):
            return ()
        if not (words := self.commands.read(file.parent) or self._running_command(file, name)):
            raise SwitchError(loader.missing_file_message(file.parent))
        return words

    def _command_in_use(self, file: Path, name: str) -> Sequence[str]:
        """Like `_command_for_up`, but prefer that of the run, because another worktree may have replaced it."""
        if not start_command.is_command(file):
            return ()
        return self._running_command(file, name) or self._command_for_up(file, name)

    def _running_command(self, file: Path, name: str) -> Sequence[str]:
        run = self._running(file, name)
        return run.origin.command if run and start_command.is_command(run.file) else ()

    # Runs

    def run(self) -> Run:
        """Return the run for a command that starts nothing. This works even if the file is invalid or deleted."""
        return self.runs()[0]

    def runs(self) -> list[Run]:
        """Like `run`, but add its duplicates, such as one whose runner was killed under another switch."""
        file, name = self.find_file(or_ended=True), self.choices.name
        known = sorted(self.copies.runs, key=lambda run: -run.state.saved_at())
        if name is not None:
            matches = self._named(known, name, file)
        elif file is not None:
            matches = self.copies.of_file(known, file)
        else:
            matches = [run for run in known if {self._search_start, self._typed_path} & {run.file, run.file.parent}]
        live = [run for run in matches if run.is_live()]
        if len({run.name for run in live or matches}) == 1:
            return live or matches[:1]
        if name is not None and file is None:
            raise SwitchError(f"no application is called {name}: `appswitch app ps --all` lists those that run")
        file = self._require_file()
        name = name or loader.default_name(file, opener_for(self.copies, file))
        if live := live or [
            run for run in self.copies.of_file(known, file, name) if run.name == name and run.is_live()
        ]:
            return _preferred(live, name)
        directory = StateDir(self.copies.run_dirs[0], name, paths.user_state(os.environ))
        never_started = Run(directory, RunStatus(name, str(file), ended=True))
        return [next((run for run in matches if run.name == name), never_started)]

    def _named(self, known: list[Run], name: str, file: Path | None) -> list[Run]:
        """Return the runs of this name. Raises SwitchError if they belong to another file than the command's."""
        matches = [run for run in known if run.name == name]
        if file is None:
            return matches
        if own := self.copies.of_file(matches, file, name):
            return own
        for run in matches:
            if start_command.file_exists(run.file) and not run.is_folder_gone():
                place = start_command.shown_path(run.file)
                raise SwitchError(f"{name} is a copy of {place}: run this command there, or give --file")
        return matches

    # Files and folders

    def command_folder(self) -> Path | None:
        """Return the real folder in which a start command that is given now would run, or None for --file FILE."""
        path = self._typed_path.parent if start_command.is_command(self._typed_path) else self._typed_path
        return releases.real(path) if os.path.isdir(path) else None

    def search_folders(self) -> list[Path]:
        """Return the folders in which the application is looked for, starting with the nearest."""
        if (folder := self.command_folder()) is None:
            return []
        return loader.search_folders(folder) if self.choices.path is None else [folder]

    def written_file(self) -> Path | None:
        """Return the app.toml or Procfile that --file or the current folder leads to, whatever is remembered."""
        if (folder := self.command_folder()) is None:
            path = loader.locate(self._typed_path)
        else:
            path = loader.find_file(folder) if self.choices.path is None else loader.locate(folder)
        return path and loader.canonical(path)

    def find_file(self, *, or_ended: bool = False, is_up: bool = False) -> Path | None:
        """Return the application's file. Another Procfile needs no --file while it runs, nor with `or_ended` after.

        The path may stand for a start command. With `is_up`, a remembered one wins even over a Procfile that runs.
        """
        if (path := self._file_or_command(or_ended=or_ended, is_up=is_up)) is None:
            return None
        path = self._identifying_path(path)
        if self.choices.path is not None or start_command.is_command(path):
            return path
        files = {run: self.copies.present_file(run, path.parent) for run in self._runs_of_chosen_name()}
        known = [run for run, file in files.items() if file == path or self._stands_in_for(path, run, file)]
        in_use = {files[run] for run in [run for run in known if run.is_live()] or (known if or_ended else [])}
        return in_use.pop() if len(in_use) == 1 else path

    @cached_property
    def _typed_path(self) -> Path:
        """The absolute path of --file or of the current folder, with its links."""
        try:
            return releases.absolute(self.choices.path or ".")
        except OSError:
            raise SwitchError("the current folder was removed: change to another") from None

    @cached_property
    def _search_start(self) -> Path:
        return releases.real(self._typed_path)

    def _require_file(self, *, is_up: bool = False) -> Path:
        if (file := self.find_file(is_up=is_up)) is not None:
            return file
        if os.path.isdir(start := self._search_start):
            raise SwitchError(loader.missing_file_message(start, is_confined=bool(self.choices.sandbox.is_on)))
        raise SwitchError(f"{start} does not exist: give --file an app.toml, a Procfile or their folder")

    def _runs_of_chosen_name(self) -> list[Run]:
        return [run for run in self.copies.runs if self.choices.name in (None, run.name)]

    def _file_or_command(self, *, or_ended: bool, is_up: bool) -> Path | None:
        """Return the real path of the folder's file, or the one that stands for its start command."""
        folders = self.search_folders()
        if folders and start_command.is_command(self._typed_path):
            return start_command.file_in(folders[0])
        known = self._runs_of_chosen_name()
        runs = [run for run in known if run.is_live()]
        if or_ended and not any(self.commands.first_in(folder, runs) for folder in folders):
            runs = known
        runs.sort(key=lambda run: (not run.origin.has_default_name, -run.state.saved_at()))
        return self.commands.choose(folders, self.written_file(), runs, is_up=is_up)

    def _identifying_path(self, file: Path) -> Path:
        """Choose between a file's real path and that through a `current` link: the one in use, or else the typed."""
        typed = releases.through_link(file.parent, self._typed_path)
        if (linked := typed or releases.find_link(file.parent)) is None:
            return file
        candidates = [linked / file.name, file] if typed else [file, linked / file.name]
        folders, run_dir = {run.file.parent for run in self.copies.live_runs()}, self.copies.run_dirs[0]
        in_use = (path for path in candidates if path.parent in folders or discovery.has_programs(run_dir, path))
        return next(in_use, candidates[0])

    def _stands_in_for(self, path: Path, run: Run, other: Path) -> bool:
        """Return whether a run has `other`, a Procfile beside `path`, under the chosen name or the folder's own."""
        if other.parent != path.parent or not loader.is_procfile(other) or not os.path.lexists(other):
            return False
        is_variant = loader.is_procfile(path) or other == loader.development_file(path.parent)
        has_name = run.name == (self.choices.name or loader.default_name(other))
        return is_variant and (has_name or run.origin.has_default_name)


def _preferred(live: list[Run], default_name: str) -> list[Run]:
    """Return those of a file's runs that a command without --as means. Raises SwitchError if that is unclear."""
    named = [run for run in live if run.name == default_name]
    renamed = [run for run in live if run not in named and run.origin.has_default_name]
    if not named and not renamed and len(names := dict.fromkeys(run.name for run in live)) > 1:
        raise SwitchError(f"several copies of this folder are running ({', '.join(names)}): choose one with --as NAME")
    return [*named, *renamed] or live
