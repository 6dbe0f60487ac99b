"""A developer's machine for browser tests: a network namespace, an ordinary user, and projects in git worktrees."""

import ctypes
import filecmp
import os
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path

import pytest

from support import modes
from support.command import python_for_everybody
from support.hosts import Host
from support.needs import PATH, need
from support.offline import host_network
from support.program import DEADLINE
from system.api.browser import Browser

CHECKOUT = Path(__file__).parents[3]
#: The user "nobody", because initdb needs an entry in /etc/passwd.
USER = modes.Person(65534, 65534)


def installed(name: str, files: Sequence[Path], command: Sequence[str]) -> Path:
    """A folder in which `command` has installed what these files pin. It is kept from run to run."""
    cache = CHECKOUT / "build" / name
    done = cache / "installed"
    if not done.exists() or not all(filecmp.cmp(file, cache / file.name, shallow=False) for file in files):
        shutil.rmtree(cache, ignore_errors=True)
        cache.mkdir(parents=True)
        for file in files:
            shutil.copyfile(file, cache / file.name)
        with host_network():
            subprocess.run(command, cwd=cache, check=True)
        done.touch()
    return cache


def node_modules(project: Path, name: str) -> Path:
    """The packages of a project's lock file."""
    options = ["--include=dev", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
    files = [project / "package.json", project / "package-lock.json"]
    return installed(name, files, [need("npm"), "ci", *options]) / "node_modules"


@pytest.fixture(scope="module")
def laptop(appswitch_command: Callable[[modes.Person], Path]) -> Iterator[Host]:
    """No switch is up on it at first. Its `python3` is that of the tests, as the examples need a recent one."""
    if modes.MYSELF.uid != 0:
        pytest.skip("network namespaces for hosts need root")
    env = {"NPM_CONFIG_UPDATE_NOTIFIER": "false", "TERM": "xterm-256color"}
    env["PATH"] = f"/usr/local/bin:{Path(python_for_everybody()).parent}:{PATH}"
    with closing(Host(1, modes.Mode("user-own", USER, USER), appswitch_command, env)) as host:
        yield host


@pytest.fixture(scope="module")
def browser(laptop: Host) -> Iterator[Browser]:
    """The user's own. Use it inside `laptop.namespace.call`, where its driver listens."""
    home = laptop.base / "browser"
    home.mkdir()
    USER.give(home)
    made = laptop.namespace.call(lambda: Browser(home, USER))
    yield made
    laptop.namespace.call(made.close)


@pytest.fixture
def app(laptop: Host, appswitch_command: Callable[[modes.Person], Path]) -> Iterator[Callable[..., list[str]]]:
    """Runs `appswitch app WORDS` in these folders at once. Returns their output, or the errors of a failure."""
    used: set[Path] = set()

    def run(words: str, *folders: Path, status: int = 0) -> list[str]:
        used.update(folders)
        argv = [str(appswitch_command(USER)), "app", *words.split()]
        commands = [laptop.start(argv, "app", USER, cwd=folder) for folder in folders]
        assert [command.wait() for command in commands] == [status] * len(folders), "\n".join(map(str, commands))
        return [(command.errors() if status else command.output()).strip() for command in commands]

    yield run
    run("down", *used)


def connect_as_user(port: int) -> socket.socket:
    """A socket belongs to the file system user of the thread that makes it."""
    set_user = ctypes.CDLL(None).setfsuid
    previous = set_user(USER.uid)
    try:
        return socket.create_connection(("127.0.0.1", port), DEADLINE)
    finally:
        set_user(previous)


def copy(source: Path, target: Path, *ignored: str) -> Path:
    shutil.copytree(source, target, symlinks=True, ignore=shutil.ignore_patterns(*ignored))
    for path in (target, *target.rglob("*")):
        os.lchown(path, USER.uid, USER.gid)
    return target


def worktrees(laptop: Host, project: Path) -> tuple[Path, Path]:
    """A repository with the project's files, and its worktree `fix`."""
    main = copy(project, laptop.work / project.name, ".data", ".venv", "node_modules")
    for words in ("init", "add .", "commit -m first", "worktree add ../fix"):
        argv = [need("git"), "-c", "user.name=Ann", "-c", "user.email=ann@example.invalid", *words.split()]
        git = laptop.start(argv, "git", USER, cwd=main)
        assert git.wait() == 0, str(git)
    return main, laptop.work / "fix"


def processes(folder: Path) -> list[str]:
    """The names of those that work in a folder. Redis and npm overwrite their environment, so that cannot tell."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink().is_relative_to(folder):
                found.append((process / "comm").read_text().strip())
    return found
