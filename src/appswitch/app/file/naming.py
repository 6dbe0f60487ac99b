"""Which file a folder uses, and what its copy of the application is called."""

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
    """`folder`: the application's default name. `worktree`: the label of a linked git worktree, or ""."""

    folder: str
    worktree: str = ""


def file_in(folder: Path) -> Path | None:
    return next((folder / name for name in FILE_NAMES if os.path.lexists(folder / name)), None)


def find_file(start: Path) -> Path | None:
    """The file in `start`, or the nearest one above it in the same git checkout, unless that is another user's."""
    if (found := file_in(start)) or (root := _checkout_root(start)) is None:
        return found
    for folder in start.parents:
        if folder.is_relative_to(root) and (found := file_in(folder)):
            return found if found.lstat().st_uid in (0, os.geteuid(), start.stat().st_uid) else None
    return None


def checkout(folder: Path) -> Checkout:
    """Reads git's own files (gitrepository-layout(5)), so git need not be installed."""
    for root in (folder, *folder.parents):
        if os.path.isdir(root / ".git"):
            break
        with suppress(OSError, ValueError):  # no checkout here, or a submodule, which may lie in a worktree
            private = root / _first_line(root / ".git").removeprefix("gitdir:").strip()
            common = (private / _first_line(private / "commondir")).resolve()
            repository = common.parent.name if common.name.startswith(".") else common.name.removesuffix(".git")
            # Git numbers worktrees whose folders have the same name.
            numbered = re.fullmatch(rf"{re.escape(root.name)}\d+", private.name)
            return Checkout(_name(repository if root == folder else folder.name), _label(private if numbered else root))
    return Checkout(_name(folder.name))


def _checkout_root(start: Path) -> Path | None:
    return next((folder for folder in (start, *start.parents) if os.path.lexists(folder / ".git")), None)


def _first_line(path: Path) -> str:
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        return os.fsdecode(file.readline(8192)).strip()


def _label(path: Path) -> str:
    return as_label(re.sub(r"[. ]+", "-", path.name).strip("-"))


def _name(folder: str) -> str:
    label = _label(Path(folder or "app"))
    try:
        return check_name(label)
    except Refusal:  # such as "2024" or "localhost"
        return f"app-{label}"[:63]
