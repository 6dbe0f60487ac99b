"""Stores the start commands of `appswitch app up -- CMD`, and chooses between such a command and a file.

A command is remembered for one folder in all worktrees of a repository. A confined folder instead has its own, among
the settings of its sandbox, because its programs can rewrite the files that tell its repository.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from appswitch import formats
from appswitch.app.copy import discovery, reconcile
from appswitch.app.copy.discovery import Copy
from appswitch.app.file import checkout_paths, git_layout, loader, releases, start_command
from appswitch.app.sandbox.store import Confinement, ConfinementStore
from appswitch.app.store.remembered import RememberedSetting, SettingKind
from appswitch.cli.commands.app import switches
from appswitch.cli.parsing.options import Values
from appswitch.control.errors import SwitchError

_SETTING = SettingKind(
    "commands", "the start command", "give it again with `appswitch app up -- CMD`, or use --forget-command"
)


class _SharedCommand(NamedTuple):
    """A repository's command. `checkouts` has the spellings of the root in which it was given, if that is stored."""

    words: Sequence[str]
    checkouts: Sequence[str]


class RememberedCommands:
    """The commands of the user's folders, which may be given through a `current` link. Methods raise SwitchError."""

    def __init__(self, values: Values) -> None:
        self._homes = switches.state_homes(values)
        self._confinements = ConfinementStore(self._homes)
        self._ends_sandbox = values.flag("--no-sandbox")

    def has(self, folder: Path) -> bool:
        """Return whether a folder has a command. One below a confined folder has none, because it cannot start."""
        if (confinement := self._confinement(folder)) is not None:
            return bool(confinement.command) or (self._ends_sandbox and self._shared(folder).exists())
        return self._confinements.confined_folder(releases.real(folder)) is None and self._shared(folder).exists()

    def stays_confined(self, folder: Path) -> bool:
        return not self._ends_sandbox and self._confinement(folder) is not None

    def read(self, folder: Path) -> Sequence[str]:
        """Return the words of a folder's command, or none. A folder that leaves its sandbox prefers the shared one."""
        shared = self._read_shared(folder)
        if shared and shared.words:
            return _for_checkout(shared, folder)
        confinement = self._confinement(folder)
        return confinement.command if confinement else ()

    def is_translated(self, folder: Path) -> bool:
        """Return whether `read` has replaced paths into another checkout."""
        shared = self._read_shared(folder)
        return shared is not None and _for_checkout(shared, folder) != shared.words

    def _read_shared(self, folder: Path) -> _SharedCommand | None:
        return None if self.stays_confined(folder) else self._shared(folder).read(_decode)

    def write(self, folder: Path, words: Sequence[str]) -> None:
        """Replace a folder's command, or without any words forget it."""
        if (confinement := self._confinement(folder)) is not None:
            self._confinements.write(confinement._replace(command=words), _link_to(folder))
        else:
            fields = {"version": formats.COMMAND_FILE, "command": list(words), "checkouts": _spellings_of_root(folder)}
            self._shared(folder).write(fields if words else None)

    def _shared(self, folder: Path) -> RememberedSetting:
        return RememberedSetting.around(_SETTING, _link_to(folder) or folder, self._homes, is_per_folder=True)

    def _confinement(self, folder: Path) -> Confinement | None:
        store, real, link = self._confinements, releases.real(folder), _link_to(folder)
        is_confined = store.confined_folder(real) == real or (link is not None and store.has_link(link))
        return store.read(real, link) if is_confined else None


def _link_to(folder: Path) -> Path | None:
    """Return a folder's path through a `current` link, which stands for it in every release, if it has one."""
    return folder if releases.link_in(folder) else releases.find_link(folder)


def _spellings_of_root(folder: Path) -> list[str]:
    """Return the root of a folder's checkout, and the shell's path to it, which may have links."""
    if _link_to(folder) or not git_layout.places(folder):
        return []
    root, typed = git_layout.root_of(folder), Path(os.environ.get("PWD", "/"))
    aliases = (each for each in (typed, *typed.parents) if each.is_absolute() and releases.real(each) == root)
    return list(dict.fromkeys(map(str, (root, *aliases))))


def _for_checkout(command: _SharedCommand, folder: Path) -> Sequence[str]:
    """Return a command's words for the checkout around `folder`. If its origin is not stored, any other may be it."""
    if _link_to(folder):
        return command.words
    own, *others = map(str, git_layout.checkout_roots(folder))
    if own in command.checkouts:
        return command.words
    return tuple(checkout_paths.translate(command.words, command.checkouts or others, own, others))


def _decode(fields: Any) -> _SharedCommand:
    if fields["version"] != formats.COMMAND_FILE:
        raise ValueError("it has another version")
    return _SharedCommand(start_command.decode(fields["command"]), start_command.decode(fields.get("checkouts", [])))


def choose(
    commands: RememberedCommands, folders: Sequence[Path], file: Path | None, copies: Sequence[Copy], *, is_up: bool
) -> Path | None:
    """Return the path of the nearest application in these folders: that of a start command, or else `file`.

    `file` is the one that the folders have. Of the `copies`, the first in a folder says what is in use there. That
    decides between a command and a Procfile, except for `up`, which applies what is remembered now.
    """
    for folder in folders:
        own_file = file if file and file.parent == folder else None
        if _prefers_command(commands, folder, own_file, first_in(folder, copies), is_up=is_up):
            return start_command.file_in(folder)
        if own_file:
            break
    return file


def _prefers_command(
    commands: RememberedCommands, folder: Path, file: Path | None, copy: Copy | None, *, is_up: bool
) -> bool:
    try:
        is_remembered = commands.has(folder)
        # An app.toml is meant for AppSwitch, but one in a confined folder may be the work of a confined program.
        if file and not loader.is_procfile(file) and not (is_remembered and commands.stays_confined(folder)):
            return False
    except SwitchError:  # the sandbox's settings are damaged, which is reported when the application is loaded
        is_remembered = file is None
    if copy is None:
        return is_remembered
    runs_command = start_command.is_command(copy[1].file)
    if not is_up:
        return runs_command or (is_remembered and file is None)
    has_moved = Path(copy[1].file).parent not in (folder, _link_to(folder))
    return is_remembered or (runs_command and (file is None or has_moved))


def first_in(folder: Path, copies: Sequence[Copy]) -> Copy | None:
    """Return the first copy that was started in this folder, even if that had another path then."""
    if not copies:
        return None
    places = (folder, _link_to(folder))
    identity = discovery.origin_for(start_command.file_in(folder)).folder
    for copy, record in copies:
        origin = discovery.origin_of(copy, record)
        if Path(record.file).parent in places or reconcile.is_same_folder(origin.folder, identity):
            return copy, record
    return None
