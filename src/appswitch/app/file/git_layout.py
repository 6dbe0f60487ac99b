"""Reads a folder's place in its repository from git's own files (gitrepository-layout(5)), without running git.

A *checkout* is the main folder of a repository, or one of its linked worktrees. A submodule counts as a folder of the
repository around it, so that it is the same application in each worktree of that one.
"""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from appswitch.app.file import releases

#: Only a submodule's git directory names its main folder. Git quotes a path with special characters.
_MAIN_FOLDER = re.compile(r'^\s*worktree\s*=\s*"?(.*?)"?\s*$', re.MULTILINE)
_MAX_FILE_SIZE = 1 << 16


class Worktree(NamedTuple):
    """A linked worktree. `common_dir` is the git directory that it shares with the repository's other checkouts."""

    root: Path
    git_dir: Path
    common_dir: Path


class RepositoryPlace(NamedTuple):
    """The git directory of a repository, and the path of a folder below the root of each of its checkouts."""

    common_dir: Path
    subfolder: Path


def linked_worktree(folder: Path) -> Worktree | None:
    """Return the linked worktree around `folder`, if there is one."""
    for root in (folder, *folder.parents):
        if os.path.isdir(root / ".git"):
            break
        with suppress(OSError, ValueError):  # no checkout here, or a submodule, which may lie in a worktree
            git_dir = _named_git_dir(root)
            return Worktree(root, git_dir, (git_dir / _first_line(git_dir / "commondir")).resolve())
    return None


def repository(folder: Path) -> Path:
    """Return the git directory that all worktrees of the folder's repository share, or else the folder."""
    return outer_place(folder).common_dir


def outer_place(folder: Path) -> RepositoryPlace:
    """Return a folder's place in `repository`."""
    found = places(folder)
    return found[-1] if found else RepositoryPlace(folder, Path())


def place_in_stored_files(folder: Path) -> RepositoryPlace:
    """Return the place under which 0.9.0 and earlier releases have stored a folder's settings.

    It differs from `outer_place` in a submodule's own worktrees, and beside a separate git directory.
    """
    if releases.link_in(folder):
        return RepositoryPlace(folder, Path())
    if worktree := linked_worktree(folder):
        return RepositoryPlace(worktree.common_dir, folder.relative_to(worktree.root))
    root = next((each for each in (folder, *folder.parents) if os.path.isdir(each / ".git")), None)
    return (
        RepositoryPlace((root / ".git").resolve(), folder.relative_to(root))
        if root
        else RepositoryPlace(folder, Path())
    )


def root_of(folder: Path) -> Path:
    """Return the root of the nearest checkout around a folder, or else the folder."""
    return next((root for root in (folder, *folder.parents) if _common_dir(root)), folder)


def places(folder: Path) -> list[RepositoryPlace]:
    """Return a folder's place in its repository, followed by those in the repositories of which that is a submodule."""
    if releases.link_in(folder):  # each release may be a clone of its own
        return []
    found: list[RepositoryPlace] = []
    while (common_dir := _common_dir(root := root_of(folder.parent if found else folder))) is not None:
        below = folder.relative_to(root) / (found[-1].subfolder if found else "")
        if any(place.common_dir == common_dir for place in found):
            break
        found.append(RepositoryPlace(common_dir, below))
        if (outer := _main_folder_of_submodule(common_dir)) is None:
            break
        folder = outer
    return found


def checkout_roots(folder: Path) -> list[Path]:
    """Return the root of the checkout around a folder, and then those of the others that git knows.

    Git does not know the main folder of a repository with a separate git directory.
    """
    roots = [root_of(folder)]
    found = places(folder)
    for place in found:
        depth = len(place.subfolder.parts) - len(found[0].subfolder.parts)
        submodule = Path(*place.subfolder.parts[:depth])
        roots += [root / submodule for root in _roots(place.common_dir)]
    return list(dict.fromkeys(roots))


def knows_main_folder(common_dir: Path) -> bool:
    """Return False for a bare repository, and for a separate git directory."""
    return common_dir.name == ".git" or _main_folder_of_submodule(common_dir) is not None


def worktree_git_dirs(common_dir: Path) -> list[Path]:
    try:
        return sorted((common_dir / "worktrees").iterdir())
    except OSError:
        return []


def main_folder(common_dir: Path) -> Path | None:
    """Return the root of a repository's main checkout, if `knows_main_folder`."""
    return common_dir.parent if common_dir.name == ".git" else _main_folder_of_submodule(common_dir)


def _roots(common_dir: Path) -> list[Path]:
    roots = [main] if (main := main_folder(common_dir)) else []
    for git_dir in worktree_git_dirs(common_dir):
        with suppress(OSError, ValueError):  # git is just adding or removing it
            if named := _first_line(git_dir / "gitdir"):
                roots.append(Path(os.path.realpath((git_dir / named).parent)))
    return roots


def _common_dir(root: Path) -> Path | None:
    """Return the repository's git directory, if `root` is the root of a checkout."""
    if os.path.isdir(root / ".git"):
        return (root / ".git").resolve()
    with suppress(OSError, ValueError):
        git_dir = _named_git_dir(root)
        with suppress(FileNotFoundError):
            return (git_dir / _first_line(git_dir / "commondir")).resolve()
        return git_dir.resolve() if os.path.isfile(git_dir / "HEAD") else None
    return None


def _main_folder_of_submodule(common_dir: Path) -> Path | None:
    with suppress(OSError, ValueError):
        if "modules" in common_dir.parts and (match := _MAIN_FOLDER.search(_read(common_dir / "config"))):
            return Path(os.path.realpath(common_dir / match[1]))
    return None


def _named_git_dir(root: Path) -> Path:
    """Return the git directory that a checkout's file `.git` names. Raises OSError."""
    return root / _first_line(root / ".git").removeprefix("gitdir:").strip()


def _first_line(path: Path) -> str:
    return _read(path).partition("\n")[0].strip()


def _read(path: Path) -> str:
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        return os.fsdecode(file.read(_MAX_FILE_SIZE) or b"")
