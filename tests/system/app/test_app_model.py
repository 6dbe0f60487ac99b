"""Draws edits, moves, logouts and commands from several shells, and compares the real processes with a model.

`--events` sets their number, and `--seed` repeats a run.
"""

import itertools
import random
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from support import seeds
from support.program import wait_until
from system.app.workstation import SHELLS, workstation

pytestmark = [pytest.mark.extended, pytest.mark.not_in("secure", reason="has one host")]

__all__ = ["workstation"]


@dataclass
class Worktree:
    """A folder and its file. `identity` changes when the folder is made again, and is None while it is removed."""

    number: int
    path: Path
    identity: int | None = None
    name: str = "shop"
    job: str = "job"
    version: int = 1
    lock: int = 0

    @property
    def copy_name(self):
        return f"{self.path.name}.{self.name}"


@dataclass
class Copy:
    """A copy as it was started. `parts` maps the keys of its running parts to their versions."""

    worktree: Worktree
    name: str
    path: Path
    identity: int
    parts: dict[str, int] = field(default_factory=dict)
    has_runner: bool = True
    has_switch: bool = True

    @property
    def is_extra(self):
        return self.name.startswith("extra")

    @property
    def is_gone(self):
        return (self.path, self.identity) != (self.worktree.path, self.worktree.identity)


class Model:
    """Each public method but `check` is an event. It acts on the machine, and on the list of expected copies."""

    def __init__(self, machine, rng):
        self._machine = machine
        self._rng = rng
        self._numbers = itertools.count(2)
        self._copies = []
        self._pids = {}  # of the parts that no event has affected, by copy and key
        self.worktrees = [Worktree(number, machine.home / f"tree{number}") for number in range(2)]
        for worktree in self.worktrees:
            self.make_again(worktree)

    def edit(self, worktree):
        worktree.version += 1
        self._write(worktree)

    def rename_app(self, worktree):
        worktree.name = f"shop{next(self._numbers)}"
        self._write(worktree)

    def rename_part(self, worktree):
        worktree.job = f"job{next(self._numbers)}"
        self._write(worktree)

    def move(self, worktree):
        old, worktree.path = worktree.path, self._machine.home / f"tree{next(self._numbers)}"
        self._machine.git(f"worktree move {old} {worktree.path}")
        self._write(worktree)

    def remove(self, worktree):
        self._machine.git(f"worktree remove --force {worktree.path}")
        worktree.identity = None

    def make_again(self, worktree):
        if worktree.identity is not None:
            self.remove(worktree)
        self._machine.git(f"worktree add --detach {worktree.path}")
        worktree.identity = next(self._numbers)
        self._write(worktree)

    def log_out(self, _):
        lasting = {row["app"] for row in self._machine.ps(f"--all --run-dir /tmp/appswitch-{self._machine.user.uid}")}
        for copy in self._copies:
            copy.has_switch &= copy.name in lasting
        self._machine.log_out()

    def kill_runner(self, worktree):
        if (copy := self._copy_of(worktree, extra=False)) and copy.has_runner:
            self._machine.kill_runner(copy.name)
            copy.has_runner = False

    def up_with_a_broken_file(self, worktree):
        (worktree.path / "app.toml").write_text('name = "broken"\n[web]\nrnu = "true"\n')
        self._app("up -d", worktree, status=1)
        self._write(worktree)

    def up(self, worktree):
        self._start(worktree, "up -d", worktree.copy_name, ["web", worktree.job])

    def up_one_part(self, worktree):
        self._start(worktree, "up -d web", worktree.copy_name, ["web"])

    def up_as(self, worktree):
        name = f"extra{worktree.number}"
        self._start(worktree, f"up -d --as {name}", name, ["web", worktree.job])

    def restart(self, worktree):
        if copy := self._copy_of(worktree, extra=False):
            self._pids.pop((copy.name, "web"), None)
            self._start(worktree, "restart web", worktree.copy_name if copy.is_gone else copy.name, ["web"])

    def run(self, worktree):
        if (copy := self._copy_of(worktree, extra=False)) and copy.has_runner:
            words, name = "run -- printenv APPSWITCH_APP", worktree.copy_name if copy.is_gone else copy.name
            is_usable = copy.has_switch and not copy.is_gone
            result = self._app(words, worktree) if is_usable else self._start(worktree, words, name, [])
            assert result.stdout == f"{name}\n"

    def down(self, worktree):
        self._app("down", worktree)
        copy = self._copy_of(worktree, extra=False) or self._copy_of(worktree, extra=True)
        self._copies = [each for each in self._copies if each is not copy]

    def prune(self, _):
        self._app("prune")
        self._copies = [copy for copy in self._copies if not copy.is_gone]

    def down_all(self, _):
        self._app("down --all")
        self._copies = []

    def ps_and_logs(self, worktree):
        listed = self._machine.ps("--all", shell=self._rng.choice(SHELLS))
        assert {(row["app"], row["folder_gone"]) for row in listed} == {(c.name, c.is_gone) for c in self._copies}
        if copy := self._copy_of(worktree, extra=False):
            assert {row["app"] for row in self._machine.ps("", worktree.path, self._rng.choice(SHELLS))} == {copy.name}
            assert f"started, pid {self._pids[copy.name, 'web']}" in self._app("logs web", worktree).stdout

    def check(self):
        """Assert that exactly the expected parts run, and that no other part was restarted."""
        expected = sorted((copy.name, *part) for copy in self._copies for part in copy.parts.items())
        parts = self._machine.parts()
        assert [part[:3] for part in parts] == expected
        pids = {part[:2]: part.pid for part in parts}
        assert {key: pid for key, pid in self._pids.items() if pids.get(key, pid) != pid} == {}
        self._pids = pids

    def _start(self, worktree, words, name, keys):
        """Run a command that ends with the copy `name`, in which these parts are up to date."""
        predecessor = self._copy_of(worktree, extra=name.startswith("extra"))
        old = next((copy for copy in self._copies if copy.name == name), predecessor)
        result = self._app(words, worktree)
        running = {}
        if old and old.has_runner:
            running = {key: version for key, version in old.parts.items() if key in ("web", worktree.job)}
        is_kept = old and old.has_runner and old.has_switch and not old.is_gone and old.name == name
        started = dict.fromkeys(keys if is_kept else [*keys, *running], worktree.version)
        for key, version in started.items():
            if not is_kept or running.get(key) != version:
                self._pids.pop((name, key), None)
        self._copies = [copy for copy in self._copies if copy is not old]
        self._copies.append(Copy(worktree, name, worktree.path, worktree.identity, running | started))
        assert self._machine.page(name) == f"{name} {worktree.version}"
        assert {part.folder for part in self._machine.parts() if part.app == name} == {str(worktree.path)}
        self._await_other_copies(result.stderr)
        return result

    def _await_other_copies(self, errors):
        """Wait for the copies that `up` has brought to a new switch. It may do so only after a logout."""
        for copy in self._copies:
            if f"restarting {copy.name} too" in errors:
                assert not copy.has_switch
                copy.has_switch = True
                self._pids = {key: pid for key, pid in self._pids.items() if key[0] != copy.name}
                wait_until(lambda copy=copy: self._is_ready(copy), lambda copy=copy: f"the restart of {copy}")

    def _is_ready(self, copy):
        states = [row["state"] for row in self._machine.ps(f"--as {copy.name}")]
        return states.count("ready") == len(copy.parts)

    def _copy_of(self, worktree, *, extra):
        own = (copy for copy in self._copies if copy.path == worktree.path or copy.identity == worktree.identity)
        return next((copy for copy in own if copy.is_extra == extra), None)

    def _app(self, words, worktree=None, status=0):
        shell = self._rng.choice(SHELLS)
        result = self._machine.app(words, worktree and worktree.path, shell, status)
        print(f"  {shell}: app {words}: {result.stderr.splitlines()[:3]}")
        return result

    def _write(self, worktree):
        if not self._copy_of(worktree, extra=False):  # an earlier copy has neither its path nor its identity
            worktree.lock = next(self._numbers)
        self._machine.write(worktree.path, worktree.name, worktree.job, worktree.version, worktree.lock)


CHANGES = ("edit", "rename_app", "rename_part", "move", "remove", "make_again", "log_out", "kill_runner")
COMMANDS = {
    "up": 10,
    "up_one_part": 3,
    "up_as": 2,
    "up_with_a_broken_file": 1,
    "restart": 3,
    "run": 3,
    "ps_and_logs": 2,
    "down": 1,
    "prune": 1,
    "down_all": 0.5,
}


def test_up_ends_with_one_copy_after_any_events(workstation, pytestconfig):
    count, seed = pytestconfig.getoption("--events"), seeds.choose(pytestconfig, 1)
    rng = random.Random(seed)
    model = Model(workstation, rng)
    model.up(model.worktrees[0])
    for step in range(count):
        worktree = model.worktrees[0 if rng.random() < 0.7 else 1]
        if worktree.identity is None:
            event = rng.choice(["make_again", "make_again", "prune"])
        elif step % 3 == 2 or (step % 3 == 1 and rng.random() < 0.5):
            [event] = rng.choices(list(COMMANDS), list(COMMANDS.values()))
        else:
            event = rng.choice(CHANGES)
        print(f"seed {seed}, step {step}: {event} in {worktree.path.name}")
        getattr(model, event)(worktree)
        model.check()
