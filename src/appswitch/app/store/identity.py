"""Gives each copy its *owner*, the text that labels and prefixes its objects, and tells whose worktree was removed.

The owner derives from a random *token* in the checkout's git directory. Git keeps that directory when a worktree is
moved or renamed, and deletes it with the worktree. A *record* in the user's state home says where the token was.
"""

import hashlib
import json
import os
import secrets
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from appswitch.features.docker import names
from appswitch.features.docker.settings import DockerError
from appswitch.linux import folder_id, storage
from appswitch.linux.folder_id import FolderId
from appswitch.model.sandbox.user_folders import DOCKER


class GitCheckout(NamedTuple):
    """Where a copy's files are. Outside git, both directories are None, and `root` is the application's folder."""

    root: Path
    git_dir: Path | None = None
    common_dir: Path | None = None  # differs from `git_dir` in a linked worktree

    @property
    def is_worktree(self) -> bool:
        return self.git_dir != self.common_dir


class Fate(Enum):
    """What has become of a recorded copy's worktree."""

    PRESENT = auto()
    REMOVED = auto()
    FOLDER_GONE = auto()  # git still knows it, so it may have been moved
    REPOSITORY_GONE = auto()  # that may have been moved, with the worktree


class Record(NamedTuple):
    """What is known of a copy. The field names are JSON keys."""

    owner: str
    name: str
    engine: str
    root: str
    token: str
    git_dir: str
    git_dir_id: FolderId
    common_dir: str
    common_dir_id: FolderId


def establish(checkout: GitCheckout, folder: Path, as_name: str, name: str, engine: str, homes: Sequence[str]) -> str:
    """Return the owner of the copy `name` in `folder`, and record it. Raises DockerError.

    `as_name` is its name if --as has given that, or else "". The record goes into the first of the state `homes`.
    """
    git_dir, common_dir = checkout.git_dir, checkout.common_dir
    if git_dir is None or common_dir is None:
        return owner_for(f"{folder.name}\0{folder}", "", as_name, is_worktree=False)
    try:
        token = _read_token(git_dir)
        if not token or any(_is_original(each, token, git_dir) for each, _ in records(homes)):
            token = _new_token(git_dir, checkout.root.name, replace=bool(token))
        owner = owner_for(token, os.path.relpath(folder, checkout.root), as_name, is_worktree=checkout.is_worktree)
        places = str(git_dir), folder_id.of(git_dir), str(common_dir), folder_id.of(common_dir)
        record = Record(owner, name, engine, str(checkout.root), token, *places)
        paths = {path for each, path in records(homes) if each.owner == owner and each.engine == engine}
        file_name = hashlib.sha256(os.fsencode(f"{owner}\0{engine}")).hexdigest()[:16]
        for path in paths or [Path(homes[0], DOCKER, f"{file_name}.json")]:
            if _read_record(path) != record:
                file = storage.File(str(path), json.dumps(record._asdict()).encode(), 0o600)
                storage.write_all([file], suffix=f".{os.getpid()}")
    except OSError as error:
        raise DockerError(
            f"cannot record which containers are this copy's ({error.strerror}: {error.filename}): fix that, or add "
            "--no-docker"
        ) from None
    return owner


def owner_for(token: str, subfolder: str, as_name: str, *, is_worktree: bool) -> str:
    """Derive an owner. The token begins with the name that its folder had first, which people can recognize."""
    digest = hashlib.sha256(os.fsencode(f"{os.geteuid()}\0{token}\0{subfolder}\0{as_name}")).hexdigest()[:12]
    if not as_name and not is_worktree:
        return names.main_owner(digest)
    return names.separate_owner(as_name or token.partition("\0")[0], digest)


def records(homes: Sequence[str]) -> list[tuple[Record, Path]]:
    """Return the user's records, each with its file."""
    paths = (path for home in homes for path in sorted(Path(home, DOCKER).glob("*.json")))
    return [(record, path) for path in paths if (record := _read_record(path))]


def former_places(common_dir: Path, homes: Sequence[str]) -> list[Path]:
    """Return the other paths that a repository's git directory has had."""
    with suppress(OSError):
        moved = (record for record, _ in records(homes) if record.common_dir != str(common_dir))
        return [Path(each.common_dir) for each in moved if _is_same_folder(str(common_dir), each.common_dir_id)]
    return []


def fate_of(record: Record) -> Fate:
    """Judge a copy. It counts as removed only if its repository is still in its place, and no longer has it."""
    try:
        if record.git_dir == record.common_dir or _read_token(Path(record.git_dir)) == record.token:
            is_here = record.git_dir == record.common_dir or _is_checked_out(Path(record.git_dir))
            return Fate.PRESENT if is_here else Fate.FOLDER_GONE
        if not _is_same_folder(record.common_dir, record.common_dir_id):
            return Fate.REPOSITORY_GONE
        is_orphaned = os.path.lexists(f"{record.root}/.git") and not os.path.lexists(record.git_dir)
        return Fate.PRESENT if is_orphaned or _is_same_folder(record.git_dir, record.git_dir_id) else Fate.REMOVED
    except OSError:  # what cannot be inspected is not gone
        return Fate.PRESENT


def _is_checked_out(git_dir: Path) -> bool:
    """Return whether the folder exists that git has recorded for a linked worktree."""
    return os.path.lexists(git_dir / os.fsdecode((git_dir / "gitdir").read_bytes()).strip())


def _is_same_folder(path: str, known: FolderId) -> bool:
    try:
        return known.matches(folder_id.of(path))
    except FileNotFoundError, NotADirectoryError:
        return False


def _is_original(record: Record, token: str, git_dir: Path) -> bool:
    """Return whether another repository still has this token, so that `git_dir` is a duplicate, as after `cp -r`."""
    with suppress(OSError):
        if record.token == token and not os.path.samefile(record.git_dir, git_dir):
            return _read_token(Path(record.git_dir)) == token
    return False


def _token_file(git_dir: Path) -> Path:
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


def _read_record(path: Path) -> Record | None:
    try:
        document = json.loads(path.read_bytes())
        record = Record(*(document[field] for field in Record._fields))
        return record._replace(git_dir_id=FolderId(*record.git_dir_id), common_dir_id=FolderId(*record.common_dir_id))
    except OSError, ValueError, LookupError, TypeError:
        return None
