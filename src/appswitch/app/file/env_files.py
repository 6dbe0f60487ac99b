"""Reads an application's env files, and warns if their values hide those that its programs would read themselves."""

import os
import shlex
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app.file import dotenv
from appswitch.app.file.document import format_names
from appswitch.app.file.reading import Opener, display_path, read_text
from appswitch.control.errors import SwitchError

DEFAULT_NAME = ".env"
#: Vite, Next.js and Rails rank these above .env, the last one highest, but rank exported variables above all files.
_OVERRIDE_NAMES = (".env.development", ".env.local", ".env.development.local")


def default_files(folder: Path) -> list[Path]:
    """Return the folder's .env, if it has one. A folder of that name is a virtualenv."""
    path = folder / DEFAULT_NAME
    return [path] if os.path.lexists(path) and not os.path.isdir(path) else []


def is_optional(path: Path) -> bool:
    """Return whether a file may be missing although it is named. By convention, each developer writes their own."""
    return path.name.endswith(".local")


def missing_in_worktree(folder: Path, main_folder: Path) -> str | None:
    """Return a warning if a worktree's folder lacks env files of the main checkout's, or else None."""
    originals = [
        path
        for path in (main_folder / name for name in (DEFAULT_NAME, *_OVERRIDE_NAMES))
        if os.path.exists(path) and not os.path.isdir(path) and not os.path.lexists(folder / path.name)
    ]
    if not originals:
        return None
    command = shlex.join(["ln", "-s", *map(str, originals), display_path(folder)])
    names = " and ".join(path.name for path in originals)
    return f"this worktree lacks the main checkout's {names}: copy or link what it needs, as with `{command}`"


class EnvFiles:
    """Reads each file only once, because a FIFO gives its text only once."""

    def __init__(
        self,
        environment: Mapping[str, str],
        warn: Callable[[str], object],
        on_wait: Callable[[str], object],
        opener: Opener,
        withheld: Collection[str],
    ) -> None:
        self._environment, self._warn, self._on_wait = environment, warn, on_wait
        self._opener = opener
        self._withheld = withheld
        self._texts: dict[str, str] = {}
        self._results: dict[object, dict[str, str]] = {}

    def variables(self, paths: Sequence[Path], own: Mapping[str, str], *, quiet: bool = False) -> dict[str, str]:
        """Return the variables of these files; a later one wins. `${NAME}` may also name those in `own`."""
        if (key := (tuple(paths), tuple(own.items()), quiet)) not in self._results:
            variables: dict[str, str] = {}
            for path in paths:
                known = {**self._environment, **own, **variables}
                warn = _ignore if quiet else self._warn
                variables |= dotenv.parse(display_path(path), self._text(path), known, warn, self._withheld)
            self._results[key] = variables
        return self._results[key]

    def warn_of_hidden(
        self, paths: Sequence[Path], folder: Path, own: Mapping[str, str], overridden: Iterable[str]
    ) -> None:
        """Warn if the .env among `paths` hides values of files such as .env.local from a program in `folder`."""
        if not paths or paths[0].name != DEFAULT_NAME:
            return
        candidates = (place / name for place in dict.fromkeys([paths[0].parent, folder]) for name in _OVERRIDE_NAMES)
        if not (others := [path for path in candidates if path not in paths and os.path.isfile(path)]):
            return
        exported, shared = self.variables(paths, own, quiet=True), self.variables(paths[:1], own, quiet=True)
        keys = {key for key, value in shared.items() if exported[key] == value}.difference(overridden)
        hidden: dict[Path, list[str]] = {}
        for path in others:
            with suppress(SwitchError):  # the file is the program's business
                values = self.variables([*paths, path], own, quiet=True)
                if names := [key for key, value in values.items() if key in keys and value != exported[key]]:
                    hidden[path] = names
        if hidden:
            lost = " and ".join(f"{format_names(names)} of {display_path(path)}" for path, names in hidden.items())
            flags = shlex.join(word for path in (*paths, *hidden) for word in ("--env-file", display_path(path)))
            self._warn(
                f"{display_path(paths[0])} is exported, so it hides {lost}: give `{flags}`, or `--env-file none` if "
                "the programs read these files themselves (in app.toml: env-file)"
            )

    def _text(self, path: Path) -> str:
        if (key := os.path.realpath(path)) not in self._texts:
            self._texts[key] = read_text(path, self._opener, on_wait=self._on_wait)
        return self._texts[key]


def _ignore(_: str) -> None:
    pass
