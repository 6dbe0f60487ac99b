"""A developer's machine: an engine without our runtime, an ordinary user who may use it, and that user's projects."""

import itertools
import json
import os
import shlex
import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from external.containers import dockerd, images
from external.containers.images import BOX
from external.containers.machine import Machine
from support.modes import ORDINARY, Person

SOURCES = Path(__file__).parent / "src"
#: An image that declares the volume /data, as those of databases do.
WITH_VOLUME = "localhost/store:1"
#: A container's command: it serves the files of /data at port 80, and stops at once.
SERVE = "sh -c 'mkdir -p /data; trap exit TERM; httpd -f -h /data & wait'"
IDLE = "sh -c 'trap exit TERM; sleep 3600 & wait'"
_GIT = "git -c user.name=a -c user.email=a@example.com"


class Place:
    """A folder in which the user works."""

    def __init__(self, desk: Desk, path: Path, options: str = "") -> None:
        self.desk, self.path, self.options = desk, path, options

    def attempt(self, script: str, person: Person = ORDINARY) -> tuple[int, str]:
        """Run commands in a plain terminal. Return the exit code and all output."""
        return self.desk.machine.attempt(self.desk.as_user(f"cd {self.path}; {script}", person))

    def sh(self, script: str) -> str:
        code, output = self.attempt(script)
        assert code == 0, f"{script}\nexit code {code}: {output}"
        return output

    def refusal(self, script: str) -> str:
        code, output = self.attempt(script)
        assert code != 0, f"{script}\nsucceeded: {output}"
        assert "Traceback" not in output
        return output

    def up(self, options: str = "") -> str:
        return self.sh(f"appswitch app up -d {self.options} {options}")

    def down(self) -> str:
        return self.sh(f"appswitch app down {self.options}")

    def inside(self, script: str) -> str:
        """Run commands in the copy, and return their output."""
        return self.sh(self.run_line(script))

    def refusal_inside(self, script: str) -> str:
        return self.refusal(self.run_line(script))

    def run_line(self, script: str) -> str:
        until = 'until_ok() { for _ in $(seq 300); do "$@" 2>/dev/null && return; sleep 0.1; done; "$@"; }'
        return f"appswitch app run {self.options} -- bash -ec {shlex.quote(f'{until}; {script}')}"

    def rows(self) -> dict[str, dict[str, Any]]:
        return {row["part"]: row for row in json.loads(self.sh(f"appswitch app ps {self.options} -o json"))}

    def write(self, files: Mapping[str, str]) -> None:
        for name, text in files.items():
            path = self.path / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            for each in (path, *path.parents[: len(Path(name).parts) - 1]):
                ORDINARY.give(each)

    def worktree(self, name: str = "fix") -> Place:
        self.sh(f"git worktree add -q ../{name}")
        return Place(self.desk, self.path.with_name(name))

    def named(self, name: str) -> Place:
        return Place(self.desk, self.path, f"--as {name}")


class Desk:
    """`command` is the appswitch command that the ordinary user can run. COMPOSE_DIR replaces Debian's Compose."""

    def __init__(self, machine: Machine, command: Path) -> None:
        self.machine = machine
        self.home = machine.folder / "home"
        self._numbers = itertools.count()
        self._path = ":".join(filter(None, (str(command.parent), os.environ.get("COMPOSE_DIR"))))
        dockerd.set_up(machine, {"group": str(ORDINARY.gid)}, with_runtime=False)
        machine.sh(f"docker load -i {images.write(machine.folder, WITH_VOLUME, Volumes={'/data': {}})}")
        machine.sh(f"install -d -m 700 -o {ORDINARY.uid} -g {ORDINARY.gid} {self.home} /run/user/{ORDINARY.uid}")
        shutil.copytree(SOURCES, machine.folder / "src")
        self.sources = machine.folder / "src"

    def as_user(self, script: str, person: Person = ORDINARY) -> str:
        variables = f"HOME={self.home} XDG_RUNTIME_DIR=/run/user/{person.uid} PATH={self._path}:$PATH BOX={BOX}"
        user = f"setpriv --reuid {person.uid} --regid {person.gid} --clear-groups"
        return f"{user} env -u APPSWITCH_RUN_DIR {variables} bash -ec {shlex.quote(script)}"

    def project(self, files: Mapping[str, str], name: str = "shop") -> Place:
        """Make a repository with these files, and return its main folder."""
        parent = self.home / f"p{next(self._numbers)}"
        Place(self, self.home).sh(f"mkdir -p {parent}/{name}")
        main = Place(self, parent / name)
        main.write(files)
        main.sh(f"git init -q -b main; git add .; {_GIT} commit -qm {parent.name}")  # equal commits would make clones
        return main

    def real(self, kind: str = "container") -> set[str]:
        """Return the engine's own names of all containers, volumes or networks."""
        listing = "ps -a --format {{.Names}}" if kind == "container" else kind + " ls --format {{.Name}}"
        return set(self.machine.sh(f"docker {listing}").split()) - {"bridge", "host", "none"}

    def running(self) -> set[str]:
        return set(self.machine.sh("docker ps --format {{.Names}}").split())

    def clear(self) -> None:
        """Stop all copies, check their runners' logs, and remove all that the engine has."""
        self.machine.sh("docker ps -aq | xargs -r docker rm -f")
        Place(self, self.home).sh("appswitch app down --all")
        self.machine.sh("docker volume ls -q | xargs -r docker volume rm; docker network prune -f")
        state = self.home / ".local/state/appswitch"
        logs = "".join(path.read_text(errors="replace") for path in state.glob("apps/*/*/**/*.log"))
        for folder in ("apps", "docker"):
            shutil.rmtree(state / folder, ignore_errors=True)
        assert "Traceback" not in logs, logs
        assert "failed unexpectedly" not in logs, logs


@contextmanager
def opened(command: Path) -> Iterator[Desk]:
    with Machine() as machine:
        yield Desk(machine, command)
