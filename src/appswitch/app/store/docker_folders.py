"""Reads what `docker_claims.py` must know of a folder: its Compose projects, its age, and what makes it a clone."""

import hashlib
import os
import re
import subprocess
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from appswitch.app.file import git_layout, releases
from appswitch.app.store.docker_claims import DockerFolder
from appswitch.linux.isolation import untrusted

_COMPOSE_PATTERNS = ("*compose*.y*ml", "*/*compose*.y*ml")
_NAME_KEY = re.compile(r"""^name:[ \t]*["']?(?:\$\{\w+:?-)?([\w.-]+)""", re.MULTILINE)
_NAME_VARIABLE = re.compile(r"""^(?:export )?COMPOSE_PROJECT_NAME[ \t]*=[ \t]*["']?([\w.-]+)""", re.MULTILINE)
_REMOTE = re.compile(r'^\[remote [^[]*?^\s*url\s*=\s*"?(.*?)"?\s*$', re.MULTILINE)
#: Seconds. In a larger history, only the remotes tell the clones.
_GIT_TIMEOUT = 5.0
#: Seconds by which Docker's rounded times may precede the truth.
_ROUNDING = 2.0


def compose_files(folder: Path) -> list[Path]:
    """Return the Compose files in a folder, and one level below."""
    try:
        return [file for pattern in _COMPOSE_PATTERNS for file in folder.glob(pattern)]
    except OSError:
        return []


def projects(root: Path, subfolder: str) -> set[str]:
    """Return the names that Compose gives the projects of a checkout, whose application is in `subfolder`."""
    return {_project_of(file) for file in {*compose_files(root), *compose_files(root / subfolder)}}


def describe(root: Path, subfolder: str, owners: Collection[str]) -> DockerFolder:
    """Describe the checkout at `root`, whose application is in `subfolder`."""
    expected = projects(root, subfolder) or {as_project(root.name)}
    clone = str(git_layout.repository(root))
    return DockerFolder(str(root), clone, expected, _creation_time(root), as_project(root.name), owners)


def marks(root: Path) -> set[str]:
    """Return texts of which the clones of a project share at least one: paths, remotes and first commits.

    Outside git, they are the digests of the Compose files.
    """
    root = releases.real(root)
    if not git_layout.places(root):
        return {hashlib.sha256(_text(file).encode()).hexdigest() for file in compose_files(root)}
    return {str(root), *remotes(root), *_first_commits(root)}


def remotes(root: Path) -> list[str]:
    """Return the real path of each local remote, and the host and path of any other."""
    found = []
    for url in _REMOTE.findall(_text(git_layout.repository(root) / "config")):
        url = url.removeprefix("file://").rstrip("/").removesuffix(".git").rstrip("/")
        if url.startswith(("/", ".")):
            found.append(os.path.realpath(root / url))
        else:
            found.append(re.sub(r"^(\w+://)?([^@/]*@)?", "", url).replace(":", "/").lower())
    return found


def _first_commits(root: Path) -> list[str]:
    command = ["git", "-c", "protocol.allow=never", "-C", str(root), "rev-list", "--max-parents=0", "HEAD"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    with suppress(OSError, subprocess.TimeoutExpired):
        return subprocess.run(
            command, capture_output=True, text=True, env=environment, timeout=_GIT_TIMEOUT, check=False
        ).stdout.split()
    return []


def _project_of(file: Path) -> str:
    named = _NAME_VARIABLE.search(_text(file.with_name(".env"))) or _NAME_KEY.search(_text(file))
    return as_project(named[1] if named else file.parent.name)


def as_project(text: str) -> str:
    return re.sub(r"[^a-z0-9_-]", "", text.lower()).lstrip("_-")


def _creation_time(root: Path) -> float:
    """Return the time of a checkout's oldest file, which a move keeps. Releases count as old as their application."""
    times = []
    for folder in () if releases.link_in(root) else (root, root / ".git"):
        with suppress(OSError):
            files = (each for each in folder.iterdir() if each.is_file() and not each.name.startswith("appswitch-"))
            times += [file.stat().st_mtime for file in files]
    return min(times, default=0.0) - _ROUNDING


def _text(path: Path) -> str:
    try:
        return untrusted.read_file(str(path)).decode("utf-8-sig", errors="replace")
    except OSError:
        return ""
