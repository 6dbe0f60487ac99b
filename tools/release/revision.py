"""Identifies the code in a checkout, so that a result counts only for the code that produced it."""

import hashlib
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

#: Some checks rewrite these pages. Neither that nor committing them outdates a result.
RESULT_PAGES = "docs/results"
_CODE = ("--", ".", f":!{RESULT_PAGES}")


@dataclass(frozen=True)
class Revision:
    #: The commit, followed by "-dirty" if the code differs from it.
    commit: str
    #: Covers the names, modes and contents of all files that git does not ignore.
    digest: str
    #: The latest change to a file. It reveals an edit that was undone again.
    changed_ns: int


def current(checkout: Path) -> Revision:
    """Return the revision of the working tree. Raises CalledProcessError outside a git repository."""
    commit = _git(checkout, "rev-parse", "--short=8", "HEAD").strip()
    if _git(checkout, "status", "--porcelain", "--untracked-files=all", *_CODE):
        commit += "-dirty"
    names = _git(checkout, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *_CODE).split("\0")
    digest, changed_ns = hashlib.sha256(), 0
    for name in sorted(set(names)):
        path = checkout / name
        try:
            contents = os.fsencode(path.readlink()) if path.is_symlink() else path.read_bytes()
            status = path.lstat()
        except (FileNotFoundError, IsADirectoryError):
            continue
        digest.update(os.fsencode(f"{name}\0{status.st_mode}\0{len(contents)}\0") + contents)
        changed_ns = max(changed_ns, status.st_mtime_ns)
    return Revision(commit, digest.hexdigest(), changed_ns)


def rewritten_pages(checkout: Path) -> list[str]:
    return _git(checkout, "diff", "--name-only", "HEAD", "--", RESULT_PAGES).splitlines()


def _git(checkout: Path, *words: str) -> str:
    # Root runs the checks, often in a checkout of another user, whose index it must not replace.
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={checkout}", *words]
    return os.fsdecode(subprocess.check_output(command, cwd=checkout))
