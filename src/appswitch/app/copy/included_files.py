"""Copies into a new worktree the ignored files that the main folder's `.worktreeinclude` lists.

That file has the syntax of .gitignore, so git itself matches the patterns.
"""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from appswitch.control.errors import SwitchError

FILE_NAME = ".worktreeinclude"
_ENV_FILE = re.compile(r"\.env(\..*|rc)?|.*\.env")
#: Besides env files, this many files are searched for the main folder's path, and this many bytes of each.
_MAX_SEARCHED_FILES, _MAX_SEARCHED_SIZE = 200, 1 << 20


def listed(main_folder: Path) -> list[str]:
    """Return the relative paths of the files that are listed and ignored. Raises SwitchError."""
    matching = _git(main_folder, b"", "ls-files", "-z", "--others", "--ignored", f"--exclude-from={FILE_NAME}")
    paths = _ignored(main_folder, map(os.fsdecode, matching.split(b"\0")))
    paths = [path for path in paths if not path.endswith("/")]  # git names another checkout as a whole
    folders = {path: os.path.dirname(path) for path in paths}
    ignored_folders = set(_ignored(main_folder, set(folders.values())))
    try:
        patterns = (main_folder / FILE_NAME).read_text("utf-8-sig", "surrogateescape").splitlines()
    except OSError as error:
        raise SwitchError(f"cannot read {main_folder / FILE_NAME} ({error.strerror}): fix that") from None
    unwanted = {folder for folder in ignored_folders if not _names_folder(patterns, folder)}
    return [path for path in paths if folders[path] not in unwanted]


def _names_folder(patterns: Iterable[str], folder: str) -> bool:
    """Return whether a pattern names a folder or one around it. `local.py` is not meant for the files of `.venv`."""
    names = {name for pattern in patterns for name in _names_in(pattern)}
    return any(fnmatchcase(part, name) for part in folder.split("/") for name in names)


def _names_in(pattern: str) -> list[str]:
    """Return the names that a line asks for. The `*` of `config/*` is none, but a `*` by itself asks for everything."""
    if pattern.startswith(("#", "!")):
        return []
    parts = [part for part in pattern.strip().split("/") if part]
    return [part for part in parts if part.strip("*")] or parts


def _ignored(folder: Path, paths: Iterable[str]) -> list[str]:
    given = b"".join(os.fsencode(path) + b"\0" for path in paths if path)
    ignored = _git(folder, given, "check-ignore", "-z", "--stdin") if given else b""
    return list(map(os.fsdecode, ignored.split(b"\0")[:-1]))


def copy(main_folder: Path, worktree: Path, paths: Sequence[str]) -> list[str]:
    """Copy those files that the worktree lacks, and return their paths. Raises SwitchError."""
    copied = []
    for path in paths:
        source, target = main_folder / path, worktree / path
        if os.path.lexists(target) or not Path(os.path.realpath(target.parent)).is_relative_to(worktree):
            continue
        try:
            _create_parents(source.parent, target.parent)
            if source.is_symlink():
                link = source.readlink()
                target.symlink_to(
                    worktree / link.relative_to(main_folder) if link.is_relative_to(main_folder) else link
                )
            else:
                _copy_whole(source, target)
        except FileNotFoundError:  # a program of the main folder has just removed it
            continue
        except OSError as error:
            raise SwitchError(
                f"cannot copy {path} from {main_folder} ({error.strerror}): fix that, or take it out of {FILE_NAME}"
            ) from None
        copied.append(path)
    return copied


def naming_folder(worktree: Path, paths: Sequence[str], folder: Path) -> list[str]:
    """Return those of a worktree's files that have the path of `folder`. Settings tend to be near the top."""
    pattern = re.compile(re.escape(os.fsencode(folder)) + rb"(?![\w.-])")
    found = []
    env_files = [path for path in paths if _ENV_FILE.fullmatch(os.path.basename(path))]
    for path in dict.fromkeys([*env_files, *sorted(paths, key=lambda path: path.count("/"))[:_MAX_SEARCHED_FILES]]):
        with suppress(OSError), open(os.open(worktree / path, os.O_RDONLY | os.O_NOFOLLOW), "rb") as file:
            text = file.read(_MAX_SEARCHED_SIZE)
            if b"\0" not in text and pattern.search(text):
                found.append(path)
    return found


def _create_parents(source: Path, target: Path) -> None:
    """Create a folder and its parents with the modes of the originals, which may hide secrets."""
    if not target.is_dir():
        _create_parents(source.parent, target.parent)
        target.mkdir(source.stat().st_mode & 0o777 | 0o700, exist_ok=True)


def _copy_whole(source: Path, target: Path) -> None:
    """Copy a file so that an interruption leaves no part of it. The kernel shares its blocks where it can."""
    fd, draft = tempfile.mkstemp(prefix=".appswitch-", dir=target.parent)
    os.close(fd)
    try:
        shutil.copy2(source, draft)
        os.rename(draft, target)
    finally:
        Path(draft).unlink(missing_ok=True)


def _git(folder: Path, given: bytes, *arguments: str) -> bytes:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    command = ["git", "-c", "core.fsmonitor=false", "-C", str(folder), *arguments]
    try:
        result = subprocess.run(command, input=given, capture_output=True, env=environment, check=False)
    except OSError as error:
        raise SwitchError(f"{FILE_NAME} needs git, which cannot be run ({error.strerror}): install it") from None
    if result.returncode > 1:  # check-ignore exits with 1 if nothing is ignored
        reason = result.stderr.decode(errors="replace").strip().partition("\n")[0]
        raise SwitchError(f"git cannot list the files of {folder / FILE_NAME} ({reason}): fix that, and try again")
    return result.stdout
