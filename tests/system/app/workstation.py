"""A user's machine with a login session, several shells and a git repository, where no switch is named.

It has a network and a mount namespace, with a /run and an /etc/passwd of its own.
"""

import json
import os
import secrets
import select
import shutil
import signal
import subprocess
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from support import modes
from support.hosts import Namespace
from support.needs import need
from support.program import Program, wait_until
from support.switch import PATH, WITHOUT, pids_with_environment
from system.app.folders import browse

FILE = """name = "{name}"
[web]
run = ["{python}", "-S", "{script}", "{locks}", "web", "{lock}", "{version}"]
open = 8000
[{job}]
run = ["{python}", "-S", "{script}", "{locks}", "job", "{lock}", "{version}"]
ready = 9000
"""
SHELLS = ("login", "cron", "other-home", "other-state")


class RunningPart(NamedTuple):
    app: str
    key: str
    version: int
    pid: int
    folder: str  # as /proc shows it


class Workstation:
    def __init__(self, command, python):
        self.command = command
        self._python = python
        uid = 200_000 + secrets.randbelow(1_000_000_000)  # its switch in /tmp is then this test's alone
        self.user = modes.Person(uid, uid)
        self.base = Path(tempfile.mkdtemp(prefix="as-", dir="/tmp"))
        self.base.chmod(0o755)
        self._count = 0
        self._marker = f"WORKSTATION={self.base}"
        self.session = self.base / f"run/user/{self.user.uid}"
        self.home = self.base / "home"
        self._locks = self.base / "locks"
        self._script = Path(shutil.copy(Path(__file__).with_name("src") / "locking_part.py", self.base))
        for folder in (self.session, self.home, self._locks, self.base / "other-home", self.base / "other-state"):
            folder.mkdir(parents=True)
            self.user.give(folder)
        account = f"ann:x:{self.user.uid}:{self.user.gid}::{self.home}:/bin/sh\n"
        (self.base / "passwd").write_text(Path("/etc/passwd").read_text() + account)
        self.namespace = Namespace()
        mounts = f"mount --bind {self.base}/run /run; mount --bind {self.base}/passwd /etc/passwd; echo mounted"
        argv = [*self.namespace.enter(), need("unshare"), "--mount", "sh", "-ec", f"{mounts}; exec sleep infinity"]
        self._holder = Program(argv, directory=self.base, label="holder", person=modes.MYSELF, env={"PATH": PATH})
        self._holder.wait_output("mounted")

    def environment(self, shell):
        runtime = {"XDG_RUNTIME_DIR": f"/run/user/{self.user.uid}"}
        variables = {
            "login": runtime,
            "cron": {},
            "other-home": {"HOME": f"{self.base}/other-home", "TMPDIR": f"{self.base}/other-home"},
            "other-state": runtime | {"XDG_STATE_HOME": f"{self.base}/other-state"},
        }
        common = {"PATH": PATH, "HOME": str(self.home), "APPSWITCH_WORKERS": "1", "WORKSTATION": str(self.base)}
        return common | {WITHOUT: os.environ.get(WITHOUT, "")} | variables[shell]

    def start(self, argv, folder=None, shell="login", env=None):
        """Start a command as the user."""
        self._count += 1
        enter = [need("nsenter"), f"--target={self._holder.pid}", "--mount", "--net"]
        enter += [f"--setuid={self.user.uid}", f"--setgid={self.user.gid}", "env", "-C", str(folder or self.home)]
        env = self.environment(shell) | (env or {})
        return Program(
            [*enter, *map(str, argv)], directory=self.base, label=str(self._count), person=modes.MYSELF, env=env
        )

    def run(self, argv, folder=None, shell="login", status=0, env=None):
        program = self.start(argv, folder, shell, env)
        assert program.wait() == status, program
        return subprocess.CompletedProcess(argv, program.returncode, program.output(), program.errors())

    def app(self, words, folder=None, shell="login", status=0, env=None):
        return self.run([self.command, "app", *words.split()], folder, shell, status, env)

    def ps(self, words="", folder=None, shell="login"):
        return json.loads(self.app(f"ps -o json {words}", folder, shell).stdout)

    def git(self, words):
        """Run git in the repository, which is made at the first call."""
        git = [need("git"), "-c", "user.name=Ann", "-c", "user.email=ann@example.invalid"]
        if not (repository := self.home / "repository").exists():
            self.run([*git, "init", repository])
            self.run([*git, "commit", "--allow-empty", "-m", "Start"], repository)
        self.run([*git, *words.split()], repository)

    def write(self, folder, name="shop", job="job", version=1, lock=None):
        """Write an application's file. Parts with the same `lock` must never run at the same time."""
        folder.mkdir(exist_ok=True)
        places = {"python": self._python, "script": self._script, "locks": self._locks}
        (folder / "app.toml").write_text(FILE.format(name=name, job=job, version=version, lock=lock or "any", **places))
        for path in (folder, folder / "app.toml"):
            self.user.give(path)
        return folder

    def log_out(self):
        """Empty the session's directory, as a logout and the next login do."""

        def is_empty():  # an idle switch removes its files meanwhile
            subprocess.run(["rm", "-rf", *self.session.iterdir()], stderr=subprocess.DEVNULL)
            return not any(self.session.iterdir())

        wait_until(is_empty, lambda: f"the removal of the files in {self.session}")

    def parts(self):
        """Return the parts that run, as /proc shows them. No two may have run at the same time."""
        assert not (self._locks / "overlaps").exists(), (self._locks / "overlaps").read_text()
        found = []
        for pid in pids_with_environment(self._marker):
            with suppress(OSError):
                words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
                if words[2:3] == [str(self._script)]:
                    env = dict(
                        each.partition("=")[::2] for each in Path(f"/proc/{pid}/environ").read_text().split("\0")
                    )
                    folder = os.readlink(f"/proc/{pid}/cwd")
                    found.append(RunningPart(env["APPSWITCH_APP"], env["APPSWITCH_PART"], int(words[-1]), pid, folder))
        return sorted(found)

    def apps(self):
        """Return the name of the copy of each part that runs."""
        return [part.app for part in self.parts()]

    def page(self, app):
        return browse(self, app, 8000, self.user.uid)[1]

    def kill_runner(self, app):
        [pid] = {
            Path(f"/proc/{part.pid}/status").read_text().split("PPid:")[1].split()[0]
            for part in self.parts()
            if part.app == app
        }
        with open(os.pidfd_open(int(pid)), "rb") as pidfd:
            signal.pidfd_send_signal(pidfd.fileno(), signal.SIGKILL)
            select.select([pidfd], [], [])

    def close(self):
        def kill_all():
            for pid in (pids := pids_with_environment(self._marker)):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return not pids

        wait_until(kill_all, lambda: "the end of the user's processes")
        self._holder.terminate()
        self.namespace.close()
        logs = {log: log.read_text() for log in self.base.glob("**/runner.log")}
        for path in (self.base, *Path("/tmp").glob(f"appswitch-{self.user.uid}*")):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        assert not any(logs.values()), "\n".join(logs.values())


@pytest.fixture
def workstation(appswitch_command, python):
    if modes.MYSELF.uid != 0:
        pytest.skip("a machine with its own /run needs root")
    with closing(Workstation(appswitch_command(modes.ORDINARY), python)) as made:
        yield made
