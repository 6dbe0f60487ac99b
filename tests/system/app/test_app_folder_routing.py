"""The machine's localhost leads a client to the copy in whose folder it works, and never to another."""

import random
import shutil
import subprocess
from pathlib import Path

import pytest

from appswitch.linux.sockets import sock_diag
from support import modes
from support.needs import need
from support.program import wait_until
from system.app.fixtures import folder_on
from system.app.focus_laptop import hosts, new_laptop
from system.service.killing import kill
from system.service.senders import stalled, workers_of

__all__ = ["folder_on", "hosts", "new_laptop"]

pytestmark = pytest.mark.slow

SHOP = """
    name = "shop"
    [web]
    run = "SERVER web:3000 echo:3001 greet:3002 echo:5432"
    open = [3000, 3001, 3002]
"""
GET = "GET / HTTP/1.1\r\nHost: {}\r\n\r\n"
PLAIN = GET.format("localhost:3000")
NETWORK_SERVICE = "--utility-sub-type=network.mojom.NetworkService"


class Repository:
    """A real repository of an ordinary user, with clients that work in chosen folders."""

    def __init__(self, laptop, python):
        self.laptop, self.host = laptop, laptop.host
        self._client = [
            python,
            "-IS",
            shutil.copy(Path(__file__).with_name("src") / "folder_client.py", self.host.base),
        ]
        self.main = laptop.folder("shop", SHOP)
        self.git("init")
        self.git("add", "app.toml")
        self.git("commit", "-m", "first")

    def run(self, folder, *argv):
        options = {"cwd": folder, "env": {"HOME": "/nonexistent"}, **modes.ORDINARY.popen_arguments()}
        done = self.host.namespace.call(lambda: subprocess.run(argv, capture_output=True, check=True, **options))
        return done.stdout.decode().strip()

    def git(self, *words):
        self.run(self.main.path, need("git"), "-c", "user.name=a", "-c", "user.email=a@a.test", *words)

    def add(self, name):
        self.git("worktree", "add", "--detach", str(self.host.work / name))
        return self.laptop.folder(name, None)

    def ask(self, folder, words=PLAIN, port=3000, arguments=()):
        return self.run(folder, *self._client, str(port), words, *arguments)

    def await_refusal(self, folder):
        """The runner reports a new worktree a moment after git has made it."""
        wait_until(lambda: f"works in {folder}, whose copy is not running" in self.ask(folder), self.host.describe)

    def reasons(self):
        return {row["rule"] for row in self.host.ask("flows")["flows"]}


@pytest.fixture
def new_repository(new_laptop, python):
    def make(mode):
        laptop = new_laptop(mode)
        laptop.host.up("--workers", "2")
        return Repository(laptop, python)

    return make


def test_a_client_reaches_the_copy_of_its_folder_or_none(new_repository):
    repository = new_repository(modes.MODES[2])
    main, host, ask = repository.main, repository.host, repository.ask
    main.app("up", "-d")
    assert (ask(main.path), repository.reasons()) == ("shop", {None}), "without worktrees, nobody is looked for"

    fix = repository.add("shop/.worktrees/my fix")
    repository.await_refusal(fix.path)
    assert [ask(fix.path, "hi", 3001), ask(fix.path, "", 3002)] == ["ConnectionResetError"] * 2
    assert ask(fix.path, GET.format("shop.localhost")) == "shop"

    fix.app("up", "-d")
    (deep := fix.path / "tests/e2e").mkdir(parents=True)
    assert [ask(each) for each in (deep, main.path / ".worktrees", "/")] == ["my-fix.shop", "shop", "shop"]
    assert [ask(deep, "hi", 3001), ask(deep, "", 3002)] == ["my-fix.shop hi", "my-fix.shop greets 1"]
    assert ask(deep, arguments=[NETWORK_SERVICE]) == "shop"
    assert ask(deep, arguments=[NETWORK_SERVICE, "--headless"]) == "my-fix.shop"

    fix.app("focus")  # this forwards the database's port
    assert [ask(each, "hi", 5432) for each in (main.path, fix.path, "/")] == ["shop hi", *["my-fix.shop hi"] * 2]
    assert {reason.split()[-1] for reason in repository.reasons() if reason} == {"folder", "focus"}

    # A message whose sender is gone may be from either folder.
    with host.namespace.call(lambda: subprocess.Popen(["cat"], cwd=main.path, stdin=subprocess.PIPE)):
        with stalled(*workers_of(host)):
            repository.run(main.path, need("bash"), "-c", "echo hi >/dev/tcp/127.0.0.1/3001")
        unknown = "folder" if sock_diag.keeps_uid_after_close() else "user"
        wait_until(lambda: f"its sender had gone before its {unknown}" in host.cli("logs"), host.describe)


@pytest.mark.extended
def test_the_folders_outlive_the_switch(new_repository):
    repository = new_repository(modes.MODES[1])
    main, host, fix = repository.main, repository.host, repository.add("fix")
    for folder in (main, fix):
        folder.app("up", "-d")
    kill(host, "supervisor")
    assert repository.ask(fix.path) == "fix.shop"
    host.cli("down", "--force")
    host.up()
    wait_until(lambda: [repository.ask(each.path) for each in (main, fix)] == ["shop", "fix.shop"], host.describe)

    repository.git("worktree", "move", str(fix.path), moved := str(host.work / "moved"))
    repository.await_refusal(moved)
    repository.git("worktree", "move", moved, str(fix.path))


@pytest.mark.extended
@pytest.mark.parametrize("seed", [1, 2])
def test_no_request_reaches_a_wrong_copy_while_copies_start_stop_move_and_get_the_focus(new_repository, seed):
    chance = random.Random(seed)
    repository = new_repository(modes.MODES[1 + seed % 2])
    folders = {"shop": repository.main} | {f"{name}.shop": repository.add(name) for name in ("fix", "review")}
    ranked = ["shop"]  # the running copies, starting with the one that has the focus
    folders["shop"].app("up", "-d")
    for step in range(12):
        name = chance.choice(list(folders))
        if name != "shop" and chance.random() < 0.25:
            old, moved = folders.pop(name), f"moved{step}"
            repository.git("worktree", "move", str(old.path), path := str(repository.host.work / moved))
            repository.await_refusal(path)
            folders[f"{moved}.shop"] = repository.laptop.folder(moved, None)
            if name in ranked:  # the new run takes the old one's place
                folders[f"{moved}.shop"].app("up", "-d")
                ranked[ranked.index(name)] = f"{moved}.shop"
        elif name not in ranked:
            folders[name].app("up", "-d")
            ranked.append(name)
        elif chance.random() < 0.5:
            folders[name].app("focus", "--no-forward")
            ranked.sort(key=name.__ne__)
        elif len(ranked) > 1:
            folders[name].app("down")
            ranked.remove(name)
        wait_until(lambda: repository.ask("/") == ranked[0], repository.host.describe)

        here, meant = chance.choice(list(folders)), chance.choice(list(folders))
        url = f"{meant.replace('.', '-')}.localhost:3000"
        of_page = GET.format(f"localhost:3000\r\nOrigin: http://{url}")
        answers = [(each, repository.ask(folder.path)) for each, folder in folders.items()]
        answers.append((meant, repository.ask(folders[here].path, GET.format(url))))
        if meant in ranked:
            answers.append((meant, repository.ask(folders[here].path, of_page)))
        if here in ranked and meant in ranked:
            fetch = [need("curl"), "-s", "localhost:3000", "-w", " ", url]
            own, other = folders[here].app("run", "--", *fetch).stdout.split()
            answers += [(here, own), (meant, other)]
        for expected, answer in answers:
            assert answer == expected if expected in ranked else answer not in folders, (seed, ranked, answers)
