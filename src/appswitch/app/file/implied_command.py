"""Finds the command with which a project is usually started for development, so that `app up` can suggest it.

The result consists of this module's own words, so none of a project's text reaches the terminal.
"""

import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app.file.reading import read_text
from appswitch.control.errors import SwitchError

_LOCK_FILES = {
    "pnpm-lock.yaml": "pnpm",
    "yarn.lock": "yarn",
    "bun.lock": "bun",
    "bun.lockb": "bun",
    "package-lock.json": "npm",
}
_PYTHON_LOCK_FILES = {"uv.lock": "uv run python", "poetry.lock": "poetry run python"}
_TASK_FILES = {"GNUmakefile": "make", "Makefile": "make", "makefile": "make", "justfile": "just", "Justfile": "just"}
_DEV_TARGET = re.compile(r"^dev *:(?!:?=)", re.MULTILINE)


def find(folders: Sequence[Path]) -> str | None:
    """Return the command that the first of the folders implies. The others are those above it in its checkout."""
    return next(_commands(folders), None)


def _commands(folders: Sequence[Path]) -> Iterator[str]:
    """Yield the candidates. One that usually starts several servers comes before those that start one of them."""
    folder = folders[0]
    scripts = _table(folder / "package.json", "scripts")
    if _is_program(folder / "bin/dev"):
        yield "bin/dev"
    if "dev" in _table(folder / "composer.json", "scripts"):
        yield "composer run dev"
    if "dev" in scripts:
        yield f"{_package_manager(folders)} run dev"
    for name, program in _TASK_FILES.items():
        if _DEV_TARGET.search(_text(folder / name)):
            yield f"{program} dev"
    if any("dev" in _table(folder / name, "tasks") for name in ("deno.json", "deno.jsonc")):
        yield "deno task dev"
    if os.path.isfile(folder / "manage.py"):
        pythons = (python for name, python in _PYTHON_LOCK_FILES.items() if os.path.exists(folder / name))
        yield f"{next(pythons, 'python3')} manage.py runserver"
    if _is_program(folder / "bin/rails"):
        yield "bin/rails server"
    if os.path.isfile(folder / "artisan"):
        yield "php artisan serve"
    if ":phoenix" in _text(folder / "mix.exs"):
        yield "mix phx.server"
    if "start" in scripts:
        yield f"{_package_manager(folders)} run start"


def _package_manager(folders: Sequence[Path]) -> str:
    """Return the manager that the nearest `packageManager` or lock file names. A workspace has those at its root."""
    for folder in folders:
        declared = str(_json(folder / "package.json").get("packageManager")).partition("@")[0]
        if declared in _LOCK_FILES.values():
            return declared
        for name, manager in _LOCK_FILES.items():
            if os.path.exists(folder / name):
                return manager
    return "npm"


def _is_program(path: Path) -> bool:
    return os.path.isfile(path) and os.access(path, os.X_OK)


def _table(path: Path, key: str) -> dict[str, object]:
    table = _json(path).get(key)
    return table if isinstance(table, dict) else {}


def _json(path: Path) -> dict[str, object]:
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(_text(path)), dict):
            return document
    return {}


def _text(path: Path) -> str:
    """Return the text of a regular file, or "" for anything else."""
    with suppress(SwitchError):
        if os.path.isfile(path):
            return read_text(path)
    return ""
