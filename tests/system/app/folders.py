"""Folders with an application in them, and `appswitch app` run there."""

import json
import os
import shutil
import socket
import subprocess
import textwrap
from pathlib import Path

from support.program import wait_until
from support.switch import pids_with_environment


class Folder:
    """In its file, SERVE and ASK stand for the two commands of src/part.py."""

    def __init__(self, switch, python, name, text=None, file="app.toml", person=None):
        self.switch, self.path = switch, switch.work / name
        self.path.mkdir(parents=True, exist_ok=True)
        self._person = person or switch.mode.program_owner
        self._person.give(self.path)
        self._part = [python, "-S", str(switch.base / "part.py")]
        shutil.copyfile(Path(__file__).parent / "src/part.py", self._part[-1])
        self._events = self.path / "events"
        self._programs = []
        if text is not None:
            self.write(file, text)

    def write(self, name, text):
        for word in ("serve", "ask"):
            text = text.replace(word.upper(), " ".join([*self._part, word]))
        (self.path / name).write_text(textwrap.dedent(text))

    def start(self, *words, env=None, under=(), **popen):
        argv = [*under, str(self.switch._command(self._person)), "app", *words]
        env = {"EVENTS": str(self._events)} | (env or {})
        self._programs.append(self.switch.start(argv, "app", self._person, env, **({"cwd": self.path} | popen)))
        return self._programs[-1]

    def app(self, *words, status=0, **keywords):
        program = self.start(*words, **keywords)
        assert program.wait() == status, program
        return subprocess.CompletedProcess(words, status, program.output(), program.errors())

    def ask(self, *targets):
        """What a command inside the application gets from each target."""
        return self.app("run", "--", *self._part, "ask", *targets).stdout.split()

    def serving(self, port):
        """The words of a command that serves a port."""
        return [*self._part, "serve", str(port)]

    def asking(self, first, port):
        """A shell's command that asks a port four times, after another command."""
        return f"{first}; {' '.join(self._part)} ask {f'{port} ' * 4}"

    def ps(self, *words):
        return {row["part"]: row for row in json.loads(self.app("ps", "-o", "json", *words).stdout)}

    def wait_state(self, part, state):
        def look():
            row = self.ps().get(part)
            return row if row and row["state"] == state else None

        return wait_until(look, lambda: f"{part} to be {state}: {self.ps()}")

    def events(self, kind=None):
        lines = self._events.read_text().splitlines() if self._events.exists() else []
        return lines if kind is None else [line.split()[0] for line in lines if line.endswith(f" {kind}")]

    def processes(self):
        """All that its commands have started, and these commands."""
        return pids_with_environment(f"EVENTS={self._events}")

    def runner(self):
        [pid] = [pid for pid in self.processes() if Path(f"/proc/{pid}/comm").read_text() == "appswitch-app\n"]
        return pid

    def wait_nothing_left(self):
        wait_until(lambda: not self.processes(), lambda: f"the end of {self.processes()}")

    def parts_left(self):
        return [pid for pid in self.processes() if _has_part(pid)]

    def close(self):
        for program in self._programs:
            program.stop()
        if self.processes():
            self.start("down", "--timeout", "0").wait()
        self.wait_nothing_left()
        for log in self.switch.work.glob(".local/state/appswitch/apps/*/*/runner.log"):
            assert log.read_text() == ""


def confine(folder, *options):
    """Start the application in a sandbox that has what the tests' parts need."""
    host = folder.switch
    command = host._command(host.mode.program_owner)
    (folder.path / "appswitch").symlink_to(command)
    needed = ["--read", str(host.base / "part.py"), "--read", str(command), "--pass-env", "EVENTS"]
    return folder.app("up", "-d", "--sandbox", *needed, *options, env={"TOKEN": "token"})


def inside(folder, script, status=0):
    """Run a script under `app run`, and return all its output."""
    result = folder.app("run", "--", "sh", "-c", script, status=status, env={"TOKEN": "token"})
    return result.stdout + result.stderr


def _has_part(pid):
    try:
        return b"\0APPSWITCH_PART=" in Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:
        return False


def browse(host, name, port, uid=-1):
    """The status and body that a client on the host gets. Its socket belongs to `uid`."""

    def get():
        with socket.socket() as sock:
            os.fchown(sock.fileno(), uid, -1)
            sock.settimeout(20)
            sock.connect(("127.0.0.1", port))
            sock.sendall(f"GET / HTTP/1.0\r\nHost: {name}.localhost:{port}\r\n\r\n".encode())
            head, _, body = sock.makefile(newline="").read().partition("\r\n\r\n")
        return int(head.split()[1]), body

    return host.namespace.call(get)


def is_free(host, port):
    def probe():
        with socket.socket() as sock:
            return sock.connect_ex(("127.0.0.1", port)) != 0

    return host.namespace.call(probe)
