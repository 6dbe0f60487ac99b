"""Identifies the commit in a checkout, so that a result counts only for the code that produced it."""

import os
import subprocess
from pathlib import Path

#: Some checks rewrite files in this folder. Neither that nor committing them outdates a result.
RESULT_PAGES = "docs/results"
DIRTY = "-dirty"
_CODE = ("--", ".", f":!{RESULT_PAGES}")


def current(checkout: Path) -> str:
    """Return the last commit that changed the code, with DIRTY if the working tree differs from it.

    Raises CalledProcessError outside a git repository.
    """
    commit = _git(checkout, "log", "-1", "--abbrev=8", "--format=%h", *_CODE).strip()
    return commit + DIRTY if _git(checkout, "status", "--porcelain", "--untracked-files=all", *_CODE) else commit


def modification_times(checkout: Path) -> dict[str, int]:
    """Return when each file of the code was last written. That reveals even an edit that was undone again."""
    names = _git(checkout, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *_CODE).split("\0")[:-1]
    return {name: (checkout / name).lstat().st_mtime_ns for name in names if os.path.lexists(checkout / name)}


def rewritten_pages(checkout: Path) -> list[str]:
    return _git(checkout, "diff", "--name-only", "HEAD", "--", RESULT_PAGES).splitlines()


def _git(checkout: Path, *words: str) -> str:
    # Root runs the checks, often in a checkout of another user, whose index it must not replace.
    command = ["git", "--no-optional-locks", "-c", f"safe.directory={checkout}", *words]
    return os.fsdecode(subprocess.check_output(command, cwd=checkout))
