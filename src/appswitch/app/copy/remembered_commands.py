"""Keeps the start commands of `appswitch app up -- CMD`, and chooses between such a command and a file.

A command is remembered for one folder in all worktrees of a repository. A confined folder instead has its own, among
the settings of its sandbox, because its programs can rewrite the files that tell its repository.
"""

import os
from collections.abc import Sequence
from pathlib import Path

from appswitch.app.copy.discovery import Run, UserCopies
from appswitch.app.file import checkout_paths, git_layout, loader, releases, start_command
from appswitch.app.sandbox.store import Confinement
from appswitch.app.store.settings import RepositorySettings, RepositoryValues, SharedCommand
from appswitch.control.errors import SwitchError


class RememberedCommands:
    """The commands of the user's folders, which may be given through a `current` link. Methods raise SwitchError."""

    def __init__(self, copies: UserCopies, *, ends_sandbox: bool) -> None:
        self._copies = copies
        self._ends_sandbox = ends_sandbox

    def has(self, folder: Path) -> bool:
        """Return whether a folder has a command. One below a confined folder has none, because it cannot start."""
        if (confinement := self._confinement(folder)) is not None:
            return bool(confinement.command or self._shared(folder))
        return self._copies.confinements.confined_folder(releases.real(folder)) is None and bool(self._shared(folder))

    def read(self, folder: Path) -> Sequence[str]:
        """Return the words of a folder's command, or none. A folder that leaves its sandbox prefers the shared one."""
        if shared := self._shared(folder):
            return _for_checkout(shared, folder)
        confinement = self._confinement(folder)
        return confinement.command if confinement else ()

    def is_translated(self, folder: Path) -> bool:
        """Return whether `read` has replaced paths into another checkout."""
        shared = self._shared(folder)
        return shared is not None and _for_checkout(shared, folder) != shared.words

    def write(self, folder: Path, words: Sequence[str]) -> None:
        """Replace a folder's command, or without any words forget it."""
        if (confinement := self._confinement(folder)) is not None:
            self._copies.confinements.write(confinement._replace(command=words), link_to(folder))
            return
        settings = self._settings(folder)
        own = {settings.subfolder: SharedCommand(tuple(words), _spellings_of_root(folder))} if words else {}

        def changed(values: RepositoryValues) -> RepositoryValues:
            others = {key: command for key, command in values.commands.items() if key != settings.subfolder}
            return values._replace(commands=others | own)

        settings.update(changed)

    def choose(self, folders: Sequence[Path], file: Path | None, runs: Sequence[Run], *, is_up: bool) -> Path | None:
        """Return the path of the nearest application in these folders: that of a start command, or else `file`.

        `file` is the one that the folders have. Of the `runs`, the first in a folder says what is in use there. That
        decides between a command and a Procfile, except for `up`, which applies what is remembered now.
        """
        for folder in folders:
            own_file = file if file and file.parent == folder else None
            if self._prefers_command(folder, own_file, self.first_in(folder, runs), is_up=is_up):
                return start_command.file_in(folder)
            if own_file:
                break
        return file

    def first_in(self, folder: Path, runs: Sequence[Run]) -> Run | None:
        """Return the first run that was started in this folder, even if that had another path then."""
        places = (folder, link_to(folder)) if runs else ()
        return next((run for run in runs if run.file.parent in places or self._copies.is_in_folder(run, folder)), None)

    def _prefers_command(self, folder: Path, file: Path | None, run: Run | None, *, is_up: bool) -> bool:
        try:
            # An app.toml is meant for AppSwitch, but one in a confined folder may be the work of a confined program.
            if file and not loader.is_procfile(file) and not (self._stays_confined(folder) and self.has(folder)):
                return False
            is_remembered = self.has(folder)
        except SwitchError:  # its settings are damaged, which is reported when the application is loaded
            is_remembered = file is None
        if run is None:
            return is_remembered
        runs_command = start_command.is_command(run.file)
        if not is_up:
            return runs_command or (is_remembered and file is None)
        has_moved = run.file.parent not in (folder, link_to(folder))
        return is_remembered or (runs_command and (file is None or has_moved))

    def _stays_confined(self, folder: Path) -> bool:
        return not self._ends_sandbox and self._confinement(folder) is not None

    def _shared(self, folder: Path) -> SharedCommand | None:
        if self._stays_confined(folder):
            return None
        settings = self._settings(folder)
        return settings.read().commands.get(settings.subfolder)

    def _settings(self, folder: Path) -> RepositorySettings:
        return self._copies.settings_of(link_to(folder) or folder)

    def _confinement(self, folder: Path) -> Confinement | None:
        return self._copies.confinements.of_folder(releases.real(folder), link_to(folder))


def link_to(folder: Path) -> Path | None:
    """Return a folder's path through a `current` link, which stands for it in every release, if it has one."""
    return folder if releases.link_in(folder) else releases.find_link(folder)


def _spellings_of_root(folder: Path) -> Sequence[str]:
    """Return the root of a folder's checkout, and the shell's path to it, which may have links."""
    if link_to(folder) or not git_layout.places(folder):
        return ()
    root, typed = git_layout.root_of(folder), Path(os.environ.get("PWD", "/"))
    aliases = (each for each in (typed, *typed.parents) if each.is_absolute() and releases.real(each) == root)
    return tuple(dict.fromkeys(map(str, (root, *aliases))))


def _for_checkout(command: SharedCommand, folder: Path) -> Sequence[str]:
    """Return a command's words for the checkout around `folder`. If its origin is not stored, any other may be it."""
    if link_to(folder):
        return command.words
    own, *others = map(str, git_layout.checkout_roots(folder))
    if own in command.checkouts:
        return command.words
    return tuple(checkout_paths.translate(command.words, command.checkouts or others, own, others))
