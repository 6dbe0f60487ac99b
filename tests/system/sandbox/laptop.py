"""An ordinary user's machine: a home folder with secrets and a project, a runtime folder, and the user's own switch."""

import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

from support.modes import ORDINARY
from support.switch import Switch
from system.service.acting import SOURCES, Actor

ATTEMPTS = (Path(__file__).with_name("src") / "attempts.py").read_text()
#: The ways in which a sandbox starts, each with its options and variables.
WAYS = {
    "launcher": ([], {}),
    "python": ([], {"APPSWITCH_WITHOUT": "launcher"}),
    "ptrace": (["--generator", "ptrace"], {}),
}


class Laptop:
    """One user's folders, for one test. Commands run in `project`, unless they get another `cwd`."""

    def __init__(self, switch: Switch, python: str) -> None:
        self.switch = switch
        self._python = python
        self._actors: list[Actor] = []
        self._sockets: list[socket.socket] = []
        self.top = Path(tempfile.mkdtemp(dir=switch.work))
        ORDINARY.give(self.top)
        self.home = self.folder(self.top / "home")
        self.runtime = self.folder(self.top / "runtime")
        self.project = self.folder(self.home / "src/project")
        self.secret = self.file(self.home / ".ssh/id_key", "secret")
        self.env = {"HOME": str(self.home), "XDG_RUNTIME_DIR": str(self.runtime), "API_TOKEN": "secret"}

    def folder(self, path: Path) -> Path:
        if not path.exists():
            self.folder(path.parent)
            path.mkdir()
            ORDINARY.give(path)
        return path

    def file(self, path: Path, text: str = "", mode: int = 0o644) -> Path:
        self.folder(path.parent)
        path.write_text(text)
        path.chmod(mode)
        ORDINARY.give(path)
        return path

    def script(self, path: Path, line: str) -> Path:
        return self.file(path, f"#!/bin/sh\n{line}\n", 0o755)

    def link(self, path: Path, target: Path | str) -> Path:
        self.folder(path.parent)
        path.symlink_to(target)
        os.lchown(path, ORDINARY.uid, ORDINARY.gid)
        return path

    def listen(self, path: Path) -> Path:
        """Serve a Unix socket, as tmux or ssh-agent would."""
        self._sockets.append(sock := socket.socket(socket.AF_UNIX))
        self.folder(path.parent)
        sock.bind(str(path))
        sock.listen()
        ORDINARY.give(path)
        return path

    def native(self, script: str, cwd: Path | None = None) -> str:
        """Run a shell script outside AppSwitch, and return its output. It must succeed."""
        program = self.switch.start(["sh", "-ec", script], "native", ORDINARY, self.env, cwd=cwd or self.project)
        program.wait()
        assert program.returncode == 0, str(program)
        return program.output()

    def run(self, script: str, *options: object, status: int | None = 0, way: str = "launcher", **keywords):
        """Run a shell script in a sandbox."""
        way_options, way_env = WAYS[way]
        keywords = {"cwd": self.project} | keywords | {"env": self.env | way_env | keywords.get("env", {})}
        words = ["--sandbox", *way_options, *map(str, options)]
        return self.switch.check(["sh", "-ec", script], options=words, status=status, **keywords)

    def refusal(self, *options: object, **keywords) -> str:
        """Return the one line with which `run` refuses these options."""
        done = self.run("touch started", *options, status=125, **keywords)
        assert not (self.project / "started").exists()
        [line] = done.stderr.splitlines()
        return line

    def actor(self, *options: object, sandbox: bool = True, way: str = "launcher", **keywords) -> Actor:
        """Start an actor that knows src/attempts.py."""
        way_options, way_env = WAYS[way]
        code = self.top / "actor.py"
        shutil.copyfile(SOURCES / "actor.py", code)
        words = [*(["--sandbox", "--read", str(code)] if sandbox else []), *way_options, *map(str, options)]
        keywords = {"cwd": self.project, "stdin": subprocess.PIPE, "stdout": subprocess.PIPE} | keywords
        program = self.switch.run([self._python, "-S", code], options=words, env=self.env | way_env, **keywords)
        self._actors.append(actor := Actor(program))
        actor(ATTEMPTS)
        return actor

    def close(self) -> None:
        for each in (*self._actors, *self._sockets):
            each.close()
