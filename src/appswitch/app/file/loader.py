"""Finds an application's file and its default name, and reads it with its .env and its includes for the planner."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.app.file import app_toml, procfile
from appswitch.app.file.document import INCLUDE, MAX_PARTS, ONCE, RUN, AppEntry, AppFile, FileError, format_value
from appswitch.app.file.planner import Planner, Source
from appswitch.app.plan import Plan
from appswitch.control.errors import SwitchError
from appswitch.model.containers.engine_tags import as_label
from appswitch.model.identity import Refusal, check_name
from appswitch.text import saved_text

MAX_FILE_SIZE, MAX_DEPTH = 1 << 20, 16
FILE_NAMES = ("app.toml", "Procfile")


class Checkout(NamedTuple):
    """The names that a folder implies: the application's default `name`, and a label if it is a linked git worktree."""

    name: str
    worktree: str = ""


def load(path: Path, name: str | None, environment: Mapping[str, str]) -> Plan:
    """Return the plan of the application at `path`, under `name` if given. Raises SwitchError, such as FileError."""
    path = canonical(path)
    source = _Loader(environment).read(path, ())
    worktree = checkout(path.parent).worktree
    return Planner(source, str(path), name or (f"{worktree}.{source.name}" if worktree else source.name)).plan()


def canonical(path: Path) -> Path:
    """Resolve the folder but not the file: worktrees that link to one file are still different applications."""
    return Path(os.path.realpath(path.parent)) / path.name


def locate(path: Path) -> Path | None:
    """Return the application file at `path`, or in it if it is a folder. Return None if there is none."""
    if os.path.isdir(path):
        return file_in(path)
    return path if os.path.lexists(path) else None


def file_in(folder: Path) -> Path | None:
    return next((folder / name for name in FILE_NAMES if os.path.lexists(folder / name)), None)


def find_file(start: Path) -> Path | None:
    """Return the file in `start`, or the nearest one above it in the same git checkout unless another user owns it."""
    path = file_in(start)
    root = next((folder for folder in (start, *start.parents) if os.path.lexists(folder / ".git")), None)
    if path or root is None:
        return path
    for folder in start.parents:
        if folder.is_relative_to(root) and (path := file_in(folder)):
            return path if path.lstat().st_uid in (0, os.geteuid(), start.stat().st_uid) else None
    return None


def checkout(folder: Path) -> Checkout:
    """Derive a folder's names from git's own files (gitrepository-layout(5)), so that git need not be installed."""
    for root in (folder, *folder.parents):
        if os.path.isdir(root / ".git"):
            break
        with suppress(OSError, ValueError):  # no checkout here, or a submodule, which may lie in a worktree
            git_dir = root / _first_line(root / ".git").removeprefix("gitdir:").strip()
            common_dir = (git_dir / _first_line(git_dir / "commondir")).resolve()
            is_bare = not common_dir.name.startswith(".")
            repository = common_dir.name.removesuffix(".git") if is_bare else common_dir.parent.name
            # Git appends a number when several worktrees have the same folder name.
            numbered = re.fullmatch(rf"{re.escape(root.name)}\d+", git_dir.name)
            name = _application_name(repository if root == folder else folder.name)
            return Checkout(name, _dns_label(git_dir if numbered else root))
    return Checkout(_application_name(folder.name))


def _first_line(path: Path) -> str:
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        return os.fsdecode(file.readline(8192)).strip()


def _dns_label(path: Path) -> str:
    return as_label(re.sub(r"[. ]+", "-", path.name).strip("-"))


def _application_name(folder: str) -> str:
    label = _dns_label(Path(folder or "app"))
    try:
        return check_name(label)
    except Refusal:  # such as "2024" or "localhost"
        return f"app-{label}"[:63]


class _Loader:
    """Reads files recursively, and limits their total number of entries."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._entry_count = 0

    def read(self, path: Path, includers: tuple[Path, ...]) -> Source:
        folder, env_path = path.parent, path.parent / ".env"
        dotenv = {}
        if os.path.lexists(env_path) and not os.path.isdir(env_path):  # a folder named .env is a virtualenv
            dotenv = procfile.parse_env(_display_path(env_path), _read_text(env_path), self._environment)
        if "procfile" in path.name.lower() and path.suffix != ".toml":
            port = dotenv.get("PORT", self._environment.get("PORT"))
            document = procfile.parse(_display_path(path), _read_text(path), port)
        else:
            document = app_toml.parse(_display_path(path), _read_text(path))
        source = Source(document, document.name or checkout(folder).name, str(folder), dotenv, folders={}, included={})
        for entry in document.entries.values():
            self._entry_count += 1
            if self._entry_count > MAX_PARTS:
                reason = f"an application has at most {MAX_PARTS} parts, with those that it includes"
                raise FileError(document.path, entry.line, reason)
            if entry.kind == INCLUDE:
                chain = (*includers, path)
                source.included[entry.name] = self.read(_included_file(document, entry, chain), chain)
            elif entry.kind in (RUN, ONCE):
                source.folders[entry.name] = _working_folder(document, entry, folder)
        return source


def _included_file(document: AppFile, entry: AppEntry, chain: tuple[Path, ...]) -> Path:
    """Return the path of the file that `entry` includes. `chain` has the including files, outermost first."""

    def error(text: str) -> FileError:
        return FileError(document.path, entry.line_of(INCLUDE), text)

    target = chain[-1].parent / os.path.expanduser(entry.target)
    if (located := locate(target)) is None:
        problem = "has no app.toml or Procfile" if os.path.isdir(target) else "does not exist"
        raise error(f"app: {os.path.realpath(target)} {problem}; the path is relative to this file")
    path = canonical(located)
    if path in chain:
        cycle = " → ".join(map(_display_path, (*chain[chain.index(path) :], path)))
        raise error(f"the includes form a cycle ({cycle}): remove one")
    if len(chain) >= MAX_DEPTH:
        raise error(f"applications nest at most {MAX_DEPTH} deep")
    return path


def _working_folder(document: AppFile, entry: AppEntry, folder: Path) -> str:
    path = folder / os.path.expanduser(entry.dir)
    if not os.path.isdir(path):
        reason = f"dir: {format_value(entry.dir)} is not a folder; it is relative to {folder}"
        raise FileError(document.path, entry.line_of("dir"), reason)
    return os.path.realpath(path)


def _read_text(path: Path) -> str:
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise SwitchError(f"{_display_path(path)} is not a regular file: replace it with one")
            data = file.read(MAX_FILE_SIZE + 1)
    except OSError as error:
        raise SwitchError(f"cannot read {_display_path(path)}: {error.strerror}") from None
    if len(data) > MAX_FILE_SIZE:
        reason = f"the file is larger than the limit of {MAX_FILE_SIZE >> 20} MiB"
        raise FileError(_display_path(path), data.count(b"\n") + 1, reason)
    try:
        return saved_text.decode(data).replace("\r\n", "\n").replace("\r", "\n")
    except saved_text.NotText as error:
        raise FileError(_display_path(path), error.line, "this line is not in UTF-8: save the file as UTF-8") from None


def _display_path(path: Path) -> str:
    """Return the shorter of the relative and the absolute path, for messages."""
    try:
        return min(os.path.relpath(path), str(path), key=len)
    except OSError:  # the current directory is gone
        return str(path)
