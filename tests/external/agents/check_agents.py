"""Real coding agents work under their example profiles, as an ordinary user. This needs root and npm's registry.

Only their installation has a network. They then talk to a scripted model, so no real login is tried.
"""

import contextlib
import os
import shlex
import subprocess
import time
import tomllib
from pathlib import Path

import pytest

from appswitch.linux.process import procfs
from external.agents.scripted_model import KEY, ScriptedModel
from support.modes import ORDINARY
from support.offline import host_network
from support.program import wait_until
from system.sandbox.conftest import own_switch
from system.sandbox.laptop import Laptop

__all__ = ["own_switch"]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]
AGENTS = tomllib.loads(Path(__file__).with_name("agents.toml").read_text())
#: The address of the suite's own network namespace.
ADDRESS = "192.0.2.2"
#: Seconds before Enter. The agents take a key that follows others at once for part of a paste.
TYPING_PAUSE = 2
OWN_FOLDERS = ("src", ".config/appswitch", ".local/state/appswitch")


@pytest.fixture(scope="module")
def model():
    with contextlib.closing(ScriptedModel(ADDRESS)) as server:
        yield server


@pytest.fixture(scope="module", params=AGENTS)
def name(request):
    return request.param


@pytest.fixture(scope="module")
def laptop(own_switch, appswitch_command, python, name, model):
    """A home with the agent, a tool for tests, and the example profile with the model's address."""
    agent = AGENTS[name]
    with contextlib.closing(Laptop(own_switch, python)) as made:
        prefix = made.folder(made.home / ".local/state").parent
        with host_network():
            subprocess.run(["npm", "install", "--global", "--prefix", prefix, agent["package"]], check=True)
        subprocess.run(["chown", "-hR", f"{ORDINARY.uid}:{ORDINARY.gid}", prefix], check=True)
        made.script(prefix / "bin/run-tests", f"test -s notes.txt && test ! -e {made.secret}")
        made.link(prefix / "bin/appswitch", appswitch_command(ORDINARY))
        made.file(made.home / ".gitconfig", "[user]\nname = Test\nemail = test@example.org\n")
        made.env |= {
            "PATH": f"{prefix}/bin:/usr/local/bin:/usr/bin:/bin",
            "SHELL": "/bin/bash",
            "LANG": "C.UTF-8",
            "GOOGLE_GEMINI_BASE_URL": f"http://{model.address}",
            agent["key-variable"]: KEY,
        }
        made.native(f"appswitch profile add {name}")
        profile = made.home / f".config/appswitch/profiles/{name}.toml"
        profile.write_text(profile.read_text().replace(agent["site"], model.address))
        yield made


def new_project(laptop, name, model, folder_name):
    project = laptop.file(laptop.home / "src" / folder_name / "notes.txt").parent
    laptop.native("git init -q; git add .; git commit -qm start", cwd=project)
    agent = AGENTS[name]
    settings = agent["settings"].replace("MODEL", model.address).replace("PROJECT", str(project))
    path = Path("~", agent["settings-file"])
    laptop.run(f"mkdir -p {path.parent}; printf %s {shlex.quote(settings)} > {path}", "--profile", name, cwd=project)
    return project


def run_headless(laptop, name, turn, tasks):
    command = ["appswitch", "run", "--profile", name, "--", *AGENTS[name]["headless"][turn].split()]
    jobs = [
        laptop.switch.start([*command, f"task-{task}"], name, ORDINARY, laptop.env, cwd=project)
        for project, task in tasks.items()
    ]
    for job in jobs:
        assert job.wait(300) == 0, str(job)
        assert "warning: the sandbox" not in job.errors()
        print(job)


class Window:
    """A command in a tmux server of its own."""

    def __init__(self, laptop, project, command, label):
        self._laptop = laptop
        self._socket = laptop.runtime / label
        shell = f"{command}; echo exit-code=$?; exec sleep 600"
        self._tmux("new-session", "-d", "-x", "150", "-y", "60", "-c", str(project), shell)

    def _tmux(self, *words):
        return self._laptop.native(shlex.join(["tmux", "-S", str(self._socket), *words]))

    def screen(self):
        return self._tmux("capture-pane", "-p")

    def expect(self, text):
        wait_until(lambda: text in self.screen(), lambda: f"{text!r} in:\n{self.screen()}", 100)

    def submit(self, line, answer):
        """Type a line, and wait for the answer."""
        self._tmux("send-keys", "-l", line)
        self.expect(line)
        time.sleep(TYPING_PAUSE)
        self._tmux("send-keys", "Enter")
        self.expect(answer)

    def close(self):
        print(self.screen().rstrip())
        self._tmux("kill-server")


def run_in_tmux(laptop, name, turn, tasks):
    agent = AGENTS[name]
    command = f"appswitch run --profile {name} -- {agent['interactive'][turn]}"
    with contextlib.ExitStack() as stack:
        windows = {
            task: stack.enter_context(contextlib.closing(Window(laptop, project, command, task)))
            for project, task in tasks.items()
        }
        for task, window in windows.items():
            window.expect(agent["ready"])
            if turn:
                window.expect("finished-")
            window.submit(f"task-{task}", f"finished-{task}")
            assert "appswitch: " not in window.screen().partition(f"task-{task}")[2]
        for window in windows.values():
            window.submit(agent["quit"], "exit-code=0")


def snapshot(home):
    """Return the paths in the real home, with the time at which each file last changed."""
    paths = (path for path in home.rglob("*") if not any(path.is_relative_to(home / own) for own in OWN_FOLDERS))
    return {path: None if path.is_dir() else path.lstat().st_ctime_ns for path in paths}


def processes_of(laptop):
    """Return the command lines of the processes that were started with this laptop's variables."""
    found = []
    for pid in set(procfs.processes()) - {os.getpid()}:
        with contextlib.suppress(OSError):
            if any(str(laptop.home) in variable for variable in procfs.environment(pid)):
                found.append(procfs.arguments(pid))
    return found


@pytest.mark.parametrize("run", [run_headless, run_in_tmux], ids=["headless", "tmux"])
def test_it_commits_twice_in_two_projects_at_once_and_leaves_nothing(laptop, name, model, run):
    before = snapshot(laptop.home)
    projects = [new_project(laptop, name, model, f"{each}_{run.__name__}") for each in ("shop", "blog")]
    turns = [{project: f"{name}_{project.name}_{turn}" for project in projects} for turn in range(2)]
    for turn, tasks in enumerate(turns):
        run(laptop, name, turn, tasks)

    for project in projects:
        first, second = (tasks[project] for tasks in turns)
        assert laptop.native("git log --format=%s", cwd=project).split() == [second, first, "start"], model.outputs
        assert model.histories[second] == [first, second]
    wait_until(lambda: not processes_of(laptop), lambda: f"the exit of {processes_of(laptop)}", 15)
    wait_until(lambda: not laptop.switch.ask("ps"), lambda: "a switch without programs", 15)
    assert snapshot(laptop.home) == before
