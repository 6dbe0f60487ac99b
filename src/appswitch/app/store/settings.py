"""What `app up` remembers for all worktrees of a git repository. It is in a file of the user's that no sandbox sees.

Outside git, and behind a `current` link, the repository is the application's folder.
"""

import hashlib
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app.file import git_layout, start_command
from appswitch.app.file.git_layout import RepositoryPlace
from appswitch.app.store import earlier_files, files
from appswitch.app.store.earlier_files import EarlierSettings
from appswitch.model.options import host_ports
from appswitch.model.options.host_ports import HostPorts
from appswitch.util import formats


class SharedCommand(NamedTuple):
    """A start command. `checkouts` has the spellings of the root in which it was given, if that is known."""

    words: Sequence[str]
    checkouts: Sequence[str] = ()


class RepositoryValues(NamedTuple):
    """The settings of one repository. The field names are JSON keys."""

    host_ports: HostPorts = ()
    docker: bool | None = None  # None leaves the choice to the application's file, or to the default
    commands: Mapping[str, SharedCommand] = {}  # by the path of their folder below a checkout's root
    setups: Mapping[str, str] = {}  # the lines of --setup, by the same keys
    data_sources: Mapping[str, str] = {}  # the copies of --data-from (`data_source.py`), by the same keys


class RepositorySettings:
    """The settings of the repository around a folder. The methods raise SwitchError.

    The repository's file stays in the first of the state `homes` that has it. Settings can come from two other sources,
    which count until `update` merges them into that file and deletes them:

    - The files of *earlier* releases. They only fill in what the file does not say.
    - The file of a *former* path, if the repository has been moved and has no settings yet. `former` returns the paths.
    """

    def __init__(self, folder: Path, homes: Sequence[str], former: Callable[[], Iterable[Path]] = list) -> None:
        self._homes, self._former = homes, former
        self._place = git_layout.outer_place(folder)
        #: The place by which earlier releases have named their files.
        self._earlier_place = git_layout.place_in_stored_files(folder)
        #: The folder's key in `commands`.
        self.subfolder = "/".join(self._place.subfolder.parts)
        self._path = self._file_of(self._place.common_dir)

    def read(self) -> RepositoryValues:
        values, _ = self._read()
        return values

    def update(self, change: Callable[[RepositoryValues], RepositoryValues] = lambda values: values) -> None:
        """Store a change of the settings."""
        values, sources = self._read()
        if change(values) == values and not sources:
            return
        with files.changing(self._path.parent, "the repository's settings"):
            values, sources = self._read()  # another worktree may have changed them
            files.write(self._path, _encode(self._place.common_dir, change(values)))
            for path in filter(self._is_replaced, sources):
                path.unlink(missing_ok=True)

    def _read(self) -> tuple[RepositoryValues, list[Path]]:
        """Return the settings, and the other files from which they come."""
        values, sources = self._read_at(self._path, [self._earlier_place, self._place])
        if sources or os.path.lexists(self._path):
            return values, sources
        for repository in self._former():
            path = self._file_of(repository)
            values, sources = self._read_at(path, [RepositoryPlace(repository, self._place.subfolder)])
            if sources := [*sources, *filter(os.path.lexists, [path])]:
                break
        return values, sources

    def _read_at(self, path: Path, places: Sequence[RepositoryPlace]) -> tuple[RepositoryValues, list[Path]]:
        values = files.read_settings(path, _decode) if os.path.lexists(path) else RepositoryValues()
        earlier = earlier_files.settings(places, self._homes)
        return self._filled(values, earlier), earlier.paths

    def _filled(self, values: RepositoryValues, earlier: EarlierSettings) -> RepositoryValues:
        """Return the values, with those of an earlier release in the place of any that are not set."""
        commands = {self.subfolder: SharedCommand(earlier.command)} if earlier.command else {}
        docker = earlier.docker if values.docker is None else values.docker
        host_ports = values.host_ports or earlier.host_ports
        return values._replace(host_ports=host_ports, docker=docker, commands={**commands, **values.commands})

    def _is_replaced(self, source: Path) -> bool:
        """Return whether a merged file may be deleted. It may not if another repository is at its path by now."""
        repository = files.read_settings(source, lambda fields: str(fields["repository"]))
        is_own = Path(repository) in (self._place.common_dir, self._earlier_place.common_dir)
        return is_own or not os.path.lexists(repository)

    def _file_of(self, repository: Path) -> Path:
        name = hashlib.sha256(os.fsencode(repository)).hexdigest()[:16]
        paths = [Path(home, "repositories", f"{name}.json") for home in self._homes]
        return next(filter(os.path.lexists, paths), paths[0])


def _encode(repository: Path, values: RepositoryValues) -> dict[str, object]:
    return {
        "version": formats.REPOSITORY_FILE,
        "repository": str(repository),
        "host_ports": host_ports.show(values.host_ports),
        "docker": values.docker,
        "commands": {folder: command._asdict() for folder, command in values.commands.items()},
        "setups": values.setups,
        "data_sources": values.data_sources,
    }


def _decode(fields: Any) -> RepositoryValues:
    if fields["version"] != formats.REPOSITORY_FILE or not isinstance(fields["docker"], bool | None):
        raise ValueError("it has another version")
    commands = {
        folder: SharedCommand(start_command.decode(command["words"]), start_command.decode(command["checkouts"]))
        for folder, command in fields["commands"].items()
    }
    setups, sources = dict(fields.get("setups", {})), dict(fields.get("data_sources", {}))
    if not all(isinstance(text, str) for text in (*setups.values(), *sources.values())):
        raise TypeError("it is not a list of strings")
    return RepositoryValues(host_ports.parse([fields["host_ports"]]), fields["docker"], commands, setups, sources)
