"""Finds the application file of a folder, and derives the application's default name from its git checkout."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.model.containers.engine_tags import as_label
from appswitch.model.identity import Refusal, check_name

FILE_NAMES = ("app.toml", "Procfile")


class Checkout(NamedTuple):
    """The names that a folder implies. `folder` is the default application name; `worktree` labels a linked
    worktree.
    """

    folder: str
    worktree: str = ""


def file_in(folder: Path) -> Path | None:
    return next((folder / name for name in FILE_NAMES if os.path.lexists(folder / name)), None)


def find_file(start: Path) -> Path | None:
    """Return the file in `start`, or the nearest one above it in the same git checkout unless another user owns it."""
    if (path := file_in(start)) or (root := _checkout_root(start)) is None:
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
            repository = (
                common_dir.parent.name if common_dir.name.startswith(".") else common_dir.name.removesuffix(".git")
            )
            # Git appends a number when several worktrees have the same folder name.
            numbered = re.fullmatch(rf"{re.escape(root.name)}\d+", git_dir.name)
            return Checkout(
                _application_name(repository if root == folder else folder.name),
                _dns_label(git_dir if numbered else root),
            )
    return Checkout(_application_name(folder.name))


def _checkout_root(start: Path) -> Path | None:
    return next((folder for folder in (start, *start.parents) if os.path.lexists(folder / ".git")), None)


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
