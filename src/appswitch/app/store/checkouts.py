"""Marks a git checkout with a random *token*, and tells whether the checkout of a record still exists.

The token is a file in the checkout's git directory. Git keeps that directory when a worktree is moved or renamed, and
deletes it with the worktree. A sandbox can write it, so `identity.py` trusts it only to find a record again.
"""

import os
import secrets
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.app.file import git_layout, releases
from appswitch.linux import folder_id, storage
from appswitch.linux.folder_id import FolderId


class GitCheckout(NamedTuple):
    """Where a copy's files are. Outside git, both directories are None, and `root` is the application's folder."""

    root: Path
    git_dir: Path | None = None
    common_dir: Path | None = None  # differs from `git_dir` in a linked worktree

    @property
    def is_worktree(self) -> bool:
        return self.git_dir != self.common_dir


class KnownCheckout(NamedTuple):
    """A checkout as a record has it. The field names are JSON keys."""

    root: str
    token: str
    git_dir: str
    git_dir_id: FolderId
    common_dir: str
    common_dir_id: FolderId

    @classmethod
    def from_json(cls, fields: Any) -> KnownCheckout:
        known = cls(*(fields[name] for name in cls._fields))
        return known._replace(git_dir_id=FolderId(*known.git_dir_id), common_dir_id=FolderId(*known.common_dir_id))


class Fate(Enum):
    """What has become of a recorded worktree."""

    PRESENT = auto()
    REMOVED = auto()
    FOLDER_GONE = auto()  # git still knows it, so it may have been moved
    REPOSITORY_GONE = auto()  # that may have been moved, with the worktree


def around(folder: Path) -> GitCheckout:
    """Return the checkout of an application's folder."""
    if releases.link_in(folder):  # each release may be a clone of its own
        return GitCheckout(folder)
    if worktree := git_layout.linked_worktree(folder):
        return GitCheckout(worktree.root, worktree.git_dir.resolve(), worktree.common_dir)
    if (root := next((each for each in (folder, *folder.parents) if os.path.isdir(each / ".git")), None)) is None:
        return GitCheckout(folder)
    git_dir = (root / ".git").resolve()
    return GitCheckout(root, git_dir, git_dir)


def own_token(git_dir: Path, known: Iterable[KnownCheckout]) -> str:
    """Return a checkout's token, or "" if it has none, or only a duplicate, as after `cp -r`. Raises OSError."""
    token = _read_token(git_dir)
    return "" if any(_is_original(each, token, git_dir) for each in known) else token


def mark(checkout: GitCheckout, known: Iterable[KnownCheckout]) -> KnownCheckout | None:
    """Give a checkout its own token if it has none, and describe it. Return None outside git. Raises OSError."""
    root, git_dir, common_dir = checkout
    if git_dir is None or common_dir is None:
        return None
    token = own_token(git_dir, known) or _new_token(git_dir, root.name, replace=bool(_read_token(git_dir)))
    places = str(git_dir), folder_id.of(git_dir), str(common_dir), folder_id.of(common_dir)
    return KnownCheckout(str(root), token, *places)


def fate_of(known: KnownCheckout) -> Fate:
    """Judge a checkout. It counts as removed only if its repository is still in its place, and no longer has it."""
    try:
        if known.git_dir == known.common_dir or _read_token(Path(known.git_dir)) == known.token:
            is_here = known.git_dir == known.common_dir or _is_checked_out(Path(known.git_dir))
            return Fate.PRESENT if is_here else Fate.FOLDER_GONE
        if not is_folder_at(known.common_dir, known.common_dir_id):
            return Fate.REPOSITORY_GONE
        is_orphaned = os.path.lexists(f"{known.root}/.git") and not os.path.lexists(known.git_dir)
        return Fate.PRESENT if is_orphaned or is_folder_at(known.git_dir, known.git_dir_id) else Fate.REMOVED
    except OSError:  # what cannot be inspected is not gone
        return Fate.PRESENT


def is_folder_at(path: str, known: FolderId) -> bool:
    """Return whether a path leads to this folder. Raises OSError if it cannot be inspected."""
    try:
        return known.matches(folder_id.of(path))
    except FileNotFoundError, NotADirectoryError:
        return False


def _is_checked_out(git_dir: Path) -> bool:
    """Return whether the folder exists that git has recorded for a linked worktree."""
    return os.path.lexists(git_dir / os.fsdecode((git_dir / "gitdir").read_bytes()).strip())


def _is_original(known: KnownCheckout, token: str, git_dir: Path) -> bool:
    """Return whether another git directory still has this token."""
    with suppress(OSError):
        if known.token == token and not os.path.samefile(known.git_dir, git_dir):
            return _read_token(Path(known.git_dir)) == token
    return False


def _token_file(git_dir: Path) -> Path:
    """Return the token's path. Docker's labels derive from the token, so its name never changes."""
    return git_dir / f"appswitch-docker-{os.geteuid()}"


def _read_token(git_dir: Path) -> str:
    """Return the token, or "" if there is none. Raises OSError."""
    try:
        fd = os.open(_token_file(git_dir), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError, NotADirectoryError:
        return ""
    with open(fd, "rb") as file:
        return "\0".join(os.fsdecode(file.read(1024)).splitlines())


def _new_token(git_dir: Path, label: str, *, replace: bool) -> str:
    """Store a new token and return it, unless another command has just stored one. Raises OSError."""
    path = _token_file(git_dir)
    draft = f"{path}.{os.getpid()}"
    storage.write_atomically(draft, os.fsencode(f"{label}\n{secrets.token_hex(16)}\n"))
    try:
        if not replace:
            with suppress(FileExistsError, PermissionError):  # the latter if the file system has no hard links
                os.link(draft, path)
        if replace or not _read_token(git_dir):
            os.replace(draft, path)
    finally:
        storage.remove_durably(draft)
    return _read_token(git_dir)
