"""Identifies the code in a checkout, so that a result counts only for the code that produced it."""

import hashlib
import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from .checks import Check

#: Some checks rewrite these pages. Neither that nor committing them outdates a result.
RESULT_PAGES = "docs/results"
_CODE = ("--", ".", f":!{RESULT_PAGES}")


class _File(NamedTuple):
    #: Covers its name, mode and contents.
    digest: bytes
    changed_ns: int


@dataclass(frozen=True)
class Revision:
    #: The commit, followed by "-dirty" if the code differs from it.
    commit: str
    #: All files that git does not ignore, sorted by name.
    files: Mapping[str, _File]

    def inputs(self, check: Check) -> list[_File]:
        """Return the files that a check depends on. Their times reveal an edit that was undone again."""
        return [file for name, file in self.files.items() if check.depends_on(name)]

    def digest(self, check: Check) -> str:
        return hashlib.sha256(b"".join(file.digest for file in self.inputs(check))).hexdigest()


def current(checkout: Path) -> Revision:
    """Return the revision of the working tree. Raises CalledProcessError outside a git repository."""
    commit = _git(checkout, "rev-parse", "--short=8", "HEAD").strip()
    if _git(checkout, "status", "--porcelain", "--untracked-files=all", *_CODE):
        commit += "-dirty"
    names = _git(checkout, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *_CODE).split("\0")
    files = {}
    for name in sorted(set(names)):
        path = checkout / name
        try:
            contents = os.fsencode(path.readlink()) if path.is_symlink() else path.read_bytes()
            status = path.lstat()
        except (FileNotFoundError, IsADirectoryError):
            continue
        digest = hashlib.sha256(os.fsencode(f"{name}\0{status.st_mode}\0") + contents).digest()
        files[name] = _File(digest, status.st_mtime_ns)
    return Revision(commit, files)


def rewritten_pages(checkout: Path) -> list[str]:
    return _git(checkout, "diff", "--name-only", "HEAD", "--", RESULT_PAGES).splitlines()


def _git(checkout: Path, *words: str) -> str:
    # Root runs the checks, often in a checkout of another user, whose index it must not replace.
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={checkout}", *words]
    return os.fsdecode(subprocess.check_output(command, cwd=checkout))
