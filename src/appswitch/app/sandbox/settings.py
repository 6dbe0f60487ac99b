"""The sandbox of an application's folder, and how `appswitch run` starts a program in it. This module does no I/O."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from appswitch.model.sandbox import environment
from appswitch.model.sandbox.layout import contains


class SandboxSettings(NamedTuple):
    """The options of `run --sandbox` that all programs of a copy share. All paths are real paths."""

    folder: str  # that of the application file
    read: Sequence[str] = ()
    write: Sequence[str] = ()
    hide: Sequence[str] = ()
    pass_env: Sequence[str] = ()

    @property
    def digest(self) -> str:
        """A short text that differs between different sandboxes."""
        return hashlib.sha256(json.dumps(self).encode()).hexdigest()[:12]

    @property
    def writable(self) -> list[str]:
        return [self.folder, *self.write]

    def at(self, folder: str) -> SandboxSettings:
        """Return the settings with another path for their folder, and for all that lies in it."""

        def moved(paths: Sequence[str]) -> tuple[str, ...]:
            return tuple(folder + path[len(self.folder) :] if contains(self.folder, path) else path for path in paths)

        return self._replace(folder=folder, read=moved(self.read), write=moved(self.write), hide=moved(self.hide))

    def may_write(self, path: str) -> bool:
        """Return whether a program in the sandbox may have written this real path."""
        return any(contains(folder, path) for folder in self.writable)

    def hides(self, path: str) -> bool:
        return any(contains(hidden, path) for hidden in self.hide)

    def shows(self, path: str) -> bool:
        """Return whether the user has made this real path visible. The system's folders do not count."""
        return not self.hides(path) and any(contains(folder, path) for folder in (*self.writable, *self.read))

    def passed(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return those of the shell's variables that reach the sandbox."""
        names = {*environment.PASSED, *self.pass_env}
        return {name: value for name, value in variables.items() if name in names}

    def options(self, working_folder: str) -> list[str]:
        """Return the options of `run --sandbox`, which starts in `folder` and then changes to `working_folder`."""
        lists = {"read": self.read, "write": self.write, "hide": self.hide, "pass-env": self.pass_env}
        options = [f"--{option}={value}" for option, values in lists.items() for value in values]
        return [*options, f"--workdir={working_folder}", f"--env-prefix={environment.APPLICATION_PREFIX}"]


def prefixed(variables: Mapping[str, str]) -> dict[str, str]:
    """Rename variables so that they take effect only inside the sandbox."""
    return {environment.APPLICATION_PREFIX + name: value for name, value in variables.items()}
