"""Stores the confinement of an application's folder in the user's state directory, where no sandbox can write.

It belongs to the folder, because a confined program can change the file's name and the copy's. It is stored twice:
under the folder's path, for a folder that is made again there, and under its identity, which follows a move. If the
folder was reached through a link, it is stored under that path too, so that changing the link does not end it.
"""

import hashlib
import json
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app.file import releases
from appswitch.app.options import ON, ClientFields, PartOptions
from appswitch.app.sandbox.permissions import Permission
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.control.errors import SwitchError
from appswitch.linux import folder_id, storage
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts
from appswitch.model.options.program_spec import ProgramSpec
from appswitch.util import formats

#: The suffix of an empty file, whose time says when the user has ended the sandbox of a `current` link.
_ENDED = ".ended"


class Confinement(NamedTuple):
    """The options that the user has given to `app up`, and the permissions of the files that the user has accepted."""

    sandbox: SandboxSettings
    egress_allow: Sequence[str] = ()  # entries, and each @FILE with its absolute path
    host_ports: HostPorts = ()
    accepted: frozenset[Permission] = frozenset()
    egress_report: bool = False
    egress_proxy: str = ""
    password_file: str = ""  # the absolute path of the proxy's password
    command: Sequence[str] = ()  # the folder's own start command, if it has one

    @property
    def run_options(self) -> PartOptions:
        """The options that go to `run` as they are."""
        values = (
            (ProgramSpec.egress_proxy, self.egress_proxy),
            (ClientFields.egress_proxy_password_file, self.password_file),
            (ClientFields.egress_report, ON if self.egress_report else ""),
        )
        return PartOptions(tuple((field, value) for field, value in values if value))

    def moved_to(self, folder: Path) -> Confinement:
        """Return the confinement after its folder was moved. The paths inside that folder follow it.

        Access to a folder that it has left ends, because another worktree may be at that path by now.
        """
        old = self.sandbox

        def moved(path: str) -> str:
            return str(folder / Path(path).relative_to(old.folder)) if Path(path).is_relative_to(old.folder) else path

        def was_left(path: str) -> bool:
            return Path(path) in Path(old.folder).parents and not folder.is_relative_to(path)

        read, write = (tuple(moved(path) for path in paths if not was_left(path)) for paths in (old.read, old.write))
        hide = tuple(map(moved, old.hide))
        return self._replace(
            sandbox=old._replace(folder=str(folder), read=read, write=write, hide=hide),
            egress_allow=tuple(f"@{moved(each[1:])}" if each.startswith("@") else each for each in self.egress_allow),
        )


class ConfinementStore:
    """The confinements in all of a user's state `homes`. New ones go into the first. The methods raise SwitchError."""

    def __init__(self, homes: Sequence[str]) -> None:
        self._directories = [Path(home, "sandboxes") for home in homes]

    def confined_folder(self, path: Path) -> Path | None:
        """Return the nearest confined folder at or above a real path."""
        return next((folder for folder in (path, *path.parents) if self._files(folder)), None)

    def of_folder(self, folder: Path, link: Path | None) -> Confinement | None:
        """Return the confinement of exactly this real folder, or that of its `current` link, if there is one."""
        is_confined = self.confined_folder(folder) == folder or (link is not None and self.has_link(link))
        return self.read(folder, link) if is_confined else None

    def has_link(self, link: Path) -> bool:
        """Return whether a path with a link has led to a confined folder."""
        return bool(self._named([_path_name(link)]))

    def confined_release(self, link: Path) -> Path | None:
        """Return a release of a `current` link that was confined since the user last ended the link's sandbox."""
        ended_at = max(map(_written_at, self._named([_path_name(link) + _ENDED])), default=0)
        for file in (file for directory in self._directories for file in directory.glob("*.json")):
            with suppress(OSError, ValueError, LookupError, TypeError):
                folder = Path(json.loads(file.read_bytes())["folder"])
                if releases.release_of(folder, link) and _written_at(file) > ended_at:
                    return folder
        return None

    def read(self, folder: Path, link: Path | None = None) -> Confinement:
        """Return the confinement of a confined folder, or that of its `current` link if that is newer."""
        files = self._files(folder)
        inherited = self._named([_path_name(link)]) if link else []
        if inherited and (not files or _written_at(inherited[0]) > _written_at(files[0])):
            files = [*inherited, *files]
        files = files or [self._directories[0] / _file_names(folder)[0]]
        try:
            return _decode(json.loads(files[0].read_bytes())).moved_to(folder)
        except OSError, ValueError, LookupError, TypeError, AttributeError:
            raise SwitchError(
                f"the sandbox of {folder} cannot be read, because its settings are damaged or of a later version: "
                f"remove {' and '.join(map(str, files))}, and run `appswitch app up --sandbox` with all its options"
            ) from None

    def write(self, confinement: Confinement, link: Path | None = None) -> None:
        """Store a folder's confinement under its present path, identity and `link`, unless it is there already."""
        folder = Path(confinement.sandbox.folder)
        data = json.dumps(_encode(confinement), indent=2).encode()
        for directory in {file.parent for file in self._files(folder)} or self._directories[:1]:
            paths = [directory / name for name in _file_names(folder)]
            paths += [directory / _path_name(link)] if link else []
            try:
                outdated = [path for path in paths if not path.exists() or path.read_bytes() != data]
                storage.write_all([storage.File(str(path), data, 0o600) for path in outdated], suffix=f".{os.getpid()}")
            except OSError as error:
                raise _error("store", directory, error) from None

    def remove(self, folder: Path, link: Path | None = None) -> None:
        """End the confinement of a folder, and of the link that leads to it."""
        if link and self.confined_release(link):
            try:
                storage.write_atomically(str(self._directories[0] / (_path_name(link) + _ENDED)), b"")
            except OSError as error:
                raise _error("store", self._directories[0], error) from None
        for file in self._files(folder) + self._named([_path_name(link)] if link else []):
            try:
                storage.remove_durably(str(file))
            except OSError as error:
                raise _error("remove", file.parent, error) from None

    def _files(self, folder: Path) -> list[Path]:
        """Return the files that confine a folder. The one that applies comes first: by identity, then the newest."""
        return self._named(_file_names(folder)) if any(map(os.path.isdir, self._directories)) else []

    def _named(self, names: Sequence[str]) -> list[Path]:
        """Return the existing files of these names, in that order, and the newest of each name first."""
        ranks = {}
        for rank, name in enumerate(names):
            for directory in self._directories:
                try:
                    ranks[directory / name] = rank, -(directory / name).lstat().st_mtime
                except FileNotFoundError, NotADirectoryError:
                    continue
                except OSError as error:
                    if os.path.isdir(directory):  # otherwise this user cannot have stored any
                        raise _error("read", directory, error) from None
        return sorted(ranks, key=ranks.__getitem__)


def _file_names(folder: Path) -> list[str]:
    """Return the file names for a folder's identity and for its path."""
    keys = [os.fsencode(folder)]
    with suppress(OSError):
        if (identity := folder_id.of(folder)).handle:  # an inode number alone may pass to an unrelated folder
            keys.insert(0, json.dumps(identity).encode())
    return list(map(_file_name, keys))


def _path_name(path: Path) -> str:
    return _file_name(os.fsencode(path))


def _file_name(key: bytes) -> str:
    return f"{hashlib.sha256(key).hexdigest()[:32]}.json"


def _written_at(file: Path) -> int:
    with suppress(OSError):
        return file.lstat().st_mtime_ns
    return 0


def _error(action: str, directory: Path, error: OSError) -> SwitchError:
    return SwitchError(f"cannot {action} the sandbox's settings in {directory} ({error.strerror}): fix that folder")


def _encode(confinement: Confinement) -> dict[str, object]:
    return {
        "version": formats.SANDBOX_FILE,
        **confinement.sandbox._asdict(),
        "egress_allow": confinement.egress_allow,
        "host_ports": host_ports.show(confinement.host_ports),
        "accepted": sorted(confinement.accepted),
        "egress_report": confinement.egress_report,
        "egress_proxy": confinement.egress_proxy,
        "password_file": confinement.password_file,
    } | ({"command": confinement.command} if confinement.command else {})


def _decode(document: Mapping[str, Any]) -> Confinement:
    if document["version"] != formats.SANDBOX_FILE:
        raise ValueError("it has another version")
    folder, egress_proxy, password_file = _strings(
        [document["folder"], document["egress_proxy"], document["password_file"]]
    )
    return Confinement(
        SandboxSettings(folder, *(_strings(document[field]) for field in SandboxSettings._fields[1:])),
        _strings(document["egress_allow"]),
        host_ports.parse([document["host_ports"]]),
        frozenset(Permission(*_strings(pair)) for pair in document["accepted"]),
        document["egress_report"] is True,
        egress_proxy,
        password_file,
        _strings(document.get("command", [])),
    )


def _strings(value: object) -> tuple[str, ...]:
    if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
        raise TypeError("it is not a list of strings")
    return tuple(value)
