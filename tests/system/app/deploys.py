"""An application whose server is src/release.py, for the tests of deploys."""

import os
import re
import shutil
import signal
from contextlib import contextmanager
from pathlib import Path

import pytest

from support.program import wait_until
from system.app.folders import Folder

API = '[api]\nrun = "exec RELEASE serve"\nready = 80\ninstances = 2\n'
#: A step that waits while the file `pause` exists, and fails if the file `bad` does.
MIGRATE = """
[migrate]
once = "echo begin >>steps; while test -e pause; do sleep 0.05; done; echo end >>steps; ! test -e bad"
"""
MIGRATED_API = MIGRATE + API + 'needs = ["migrate"]\n'


class Site(Folder):
    """In its file, RELEASE stands for src/release.py."""

    def __init__(self, switch, python, name, text):
        self._release = [python, "-S", "release.py"]
        super().__init__(switch, python, name, text)
        shutil.copyfile(Path(__file__).parent / "src/release.py", self.path / "release.py")
        self.write("release", "a")

    def write(self, name, text=""):
        super().write(name, text.replace("RELEASE", " ".join(self._release)))

    def remove(self, name):
        (self.path / name).unlink()

    def answers(self):
        return self.app("run", "--", *self._release, "answers").stdout.split()

    def outdated(self):
        return [name for name, row in self.ps().items() if row["outdated"]]

    def pids(self):
        return {name: row["pid"] for name, row in self.ps().items() if row["pid"]}

    def steps(self):
        path = self.path / "steps"
        return path.read_text().split() if path.exists() else []

    def wait_in_step(self):
        wait_until(lambda: self.steps()[-1:] == ["begin"], lambda: "the step")

    def crash(self, name):
        """Kill an instance, and wait until it has come back."""
        os.kill(pid := self.pids()[name], signal.SIGKILL)
        wait_until(lambda: self.wait_state(name, "ready")["pid"] != pid, lambda: f"{name} to return")

    @contextmanager
    def load(self):
        """Send requests during the block. Afterwards, the yielded list has the errors."""
        client = self.start("run", "--", *self._release, "load")
        client.wait_output(":")
        errors = []
        yield errors
        self.write("end")
        assert client.wait() == 0, client
        self.remove("end")
        errors += [line for line in client.output().split() if ":" not in line]

    @contextmanager
    def connection_to(self, instance):
        """Keep a connection open during the block, which prolongs the instance's drain."""
        client = self.start("run", "--", *self._release, "hold", str(instance))
        client.wait_output("holding")
        yield client
        self.write("let-go")
        client.wait()


@pytest.fixture
def site_on(python):
    made = []

    def make(host, name, text):
        made.append(Site(host, python, name, text))
        return made[-1]

    yield make
    for one in made:
        one.close()


def progress(errors):
    """Return the steps that a command has printed, such as "api.1 draining"."""
    found = re.findall(r"^(\S+) +\* (draining|stopping|stopped|started|ready|done)\b", errors, re.MULTILINE)
    return [" ".join(step) for step in found]


def rolled(*names):
    """Return the `progress` of a rolling restart of these instances."""
    return [f"{name} {step}" for name in names for step in ("draining", "stopping", "stopped", "started", "ready")]


def wait_said(command, pattern):
    wait_until(lambda: re.search(pattern, command.errors()), lambda: f"{pattern} from {command}")
