"""Checkouts as real git makes them: their names, their shared settings, and the paths in a remembered command."""

import errno
import hashlib
import json
import subprocess
from pathlib import Path

import pytest

from appswitch.app import checkout_reports
from appswitch.app.file import checkout_paths, git_layout, loader
from appswitch.app.plan import Plan
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.store import records
from appswitch.app.store.registry import CopyRegistry
from appswitch.app.store.settings import RepositorySettings, SharedCommand
from appswitch.control import client, state_homes
from appswitch.control.errors import SwitchError
from appswitch.control.paths import RunDir
from appswitch.linux.events import inotify
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.apps.focus import FocusState, RankedCopy
from appswitch.model.apps.folder_routing import ClientFolder, FolderRoutes
from appswitch.model.apps.opening import Opening
from support.needs import need


def git(folder: Path, *words: object) -> None:
    settings = ["-c", "user.name=a", "-c", "user.email=a@a.test", "-c", "protocol.file.allow=always"]
    subprocess.run([need("git"), *settings, *map(str, words)], cwd=folder, check=True, capture_output=True)


def repository(folder: Path, *options: object) -> Path:
    folder.mkdir(parents=True)
    git(folder, "init", *options)
    git(folder, "commit", "--allow-empty", "-m", "first")
    return folder


def worktree(main: Path, folder: Path) -> Path:
    git(main, "worktree", "add", "--detach", folder)
    return folder


def remember(folder: Path, home: Path, command: str) -> None:
    settings = RepositorySettings(folder, [str(home)])
    settings.update(lambda values: values._replace(commands={settings.subfolder: SharedCommand((command,))}))


def value(folder: Path, home: Path) -> str | None:
    settings = RepositorySettings(folder, [str(home)])
    return next(iter(settings.read().commands.get(settings.subfolder, SharedCommand(())).words), None)


def test_worktrees_of_one_name_with_a_space_get_different_names(tmp_path: Path) -> None:
    main = repository(tmp_path / "My Shop")
    worktrees = [worktree(main, tmp_path / parent / "My Shop") for parent in ("a", "b")]
    assert [loader.checkout(each).worktree for each in worktrees] == ["my-shop", "my-shop1"]


def test_a_submodule_shares_its_settings_with_its_own_worktrees_and_its_parents(tmp_path: Path) -> None:
    shop = repository(tmp_path / "shop")
    git(shop, "submodule", "add", repository(tmp_path / "origin"), "lib/the web")
    git(shop, "commit", "-m", "second")
    web = shop / "lib/the web"
    own, parents = worktree(web, tmp_path / "fix"), worktree(shop, tmp_path / "review")
    git(parents, "submodule", "update", "--init")

    remember(web, tmp_path, "1")
    assert [value(each, tmp_path) for each in (own, parents / "lib/the web", shop)] == ["1", "1", None]
    assert git_layout.checkout_roots(own) == [own, web, parents / "lib/the web"]
    assert git_layout.checkout_roots(shop / "lib") == [shop, parents]


def test_a_separate_git_directory_shares_its_settings_and_keeps_those_of_the_previous_release(tmp_path: Path) -> None:
    main = repository(tmp_path / "shop", f"--separate-git-dir={tmp_path}/store")
    fix = worktree(main, tmp_path / "fix")
    earlier = tmp_path / "commands" / f"{hashlib.sha256(bytes(main)).hexdigest()[:16]}.json"
    earlier.parent.mkdir()
    earlier.write_text(json.dumps({"repository": str(main), "version": 1, "command": ["stored under the folder"]}))
    assert value(main, tmp_path) == "stored under the folder"
    remember(main, tmp_path, "2")
    assert [value(each, tmp_path) for each in (main, fix)] == ["2", "2"]
    assert not earlier.exists()
    assert git_layout.checkout_roots(main) == [main, fix]


@pytest.mark.security
def test_a_confined_copy_cannot_claim_the_checkout_around_it(tmp_path: Path) -> None:
    main = repository(tmp_path / "shop")
    agent = worktree(main, main / ".worktrees/agent")
    (agent / ".git").unlink()
    plan = Plan("agent.shop", str(agent / "app.toml"), {}, {}, [])
    assert checkout_reports.roots_of(plan)[0] == main
    assert checkout_reports.roots_of(plan._replace(sandbox=SandboxSettings(str(agent))))[0] == agent


@pytest.mark.parametrize("call", ["create", "watch"])
def test_a_new_worktree_is_reported_beyond_the_limits_of_inotify(tmp_path: Path, monkeypatch, call: str) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "the limit is reached")

    main, reports, loop = repository(tmp_path / "shop"), [], EventLoop()
    monkeypatch.setattr(inotify, call, fail)
    monkeypatch.setattr(client, "request", lambda _, request: reports.append(request.roots))
    monkeypatch.setattr(checkout_reports, "_POLL_INTERVAL", 0)
    plan = Plan("shop", str(main / "app.toml"), {}, {}, [])
    checkout_reports.CheckoutWatch(loop, RunDir(str(tmp_path)), plan, pytest.fail)
    fix = worktree(main, tmp_path / "fix")
    loop.turn(0)
    assert reports[-1] == [str(main), str(fix)]


def test_a_main_folder_that_git_does_not_know_is_reported_once_it_has_started(tmp_path: Path, monkeypatch) -> None:
    main = repository(tmp_path / "shop", f"--separate-git-dir={tmp_path}/store")
    fix, home, reports, loop = worktree(main, tmp_path / "fix"), str(tmp_path / "state"), [], EventLoop()
    records.directory(home).mkdir(parents=True)
    monkeypatch.setattr(state_homes, "known", lambda *_: [home])
    monkeypatch.setattr(client, "request", lambda _, request: reports.append(request.roots))
    plan = Plan("fix.shop", str(fix / "app.toml"), {}, {}, [])
    checkout_reports.CheckoutWatch(loop, RunDir(str(tmp_path / "run")), plan, pytest.fail)
    CopyRegistry([home]).register(main / "app.toml", "shop", "", home, is_confined=False)
    loop.turn(0)
    assert (reports[0], reports[-1]) == ([str(fix)], [str(fix), str(main)])


def test_a_second_clone_gets_its_own_clients_at_a_port_that_both_have() -> None:
    def copy(name: str, *ports: int) -> RankedCopy:
        places = [place for port in ports for place in Opening(port, port).places()]
        return RankedCopy(0, name, places=places, application=name, checkouts=[f"/src/{name}"])

    first, second = copy("shop", 80, 81), copy("shop2", 80)
    routes = FolderRoutes(FocusState([first, second]))
    assert routes.route(ClientFolder("/src/shop2/tests"), 80, 0).copy is second
    assert not routes.has_port(81)


def test_only_the_previous_release_may_refuse_a_report(tmp_path: Path, monkeypatch) -> None:
    def refuse(*_: object) -> None:
        raise refusals.pop()

    refusals = [client.Refused("too many worktrees"), client.Unsupported("too old")]
    monkeypatch.setattr(client, "request", refuse)
    plan = Plan("shop", str(tmp_path / "app.toml"), {}, {}, [])
    checkout_reports.report(RunDir(str(tmp_path)), plan)
    with pytest.raises(SwitchError, match="too many worktrees"):
        checkout_reports.report(RunDir(str(tmp_path)), plan)


def test_a_confined_subfolder_is_no_second_checkout(tmp_path: Path) -> None:
    (web := repository(tmp_path / "shop") / "web").mkdir()
    plan = Plan("web", str(web / "app.toml"), {}, {}, [], SandboxSettings(str(web)))
    assert checkout_reports.roots_of(plan) == [web]


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        ("DATABASE_URL=file:///src/shop/dev.db", "DATABASE_URL=file:///src/fix/dev.db"),
        ("PATH=/src/shop/bin:/src/shop:/usr/bin", "PATH=/src/fix/bin:/src/fix:/usr/bin"),
        ("-I/src/shop/lib", "-I/src/fix/lib"),
        ("cd /src/shop && serve '/src/shop/dist'", "cd /src/fix && serve '/src/fix/dist'"),
        ("/src/shop-data/db", None),
        ("/mnt/src/shop/db", None),
        ("/src/shop/.worktrees/other/db", None),
    ],
)
def test_only_paths_into_the_origin_are_translated(word: str, expected: str | None) -> None:
    translated = checkout_paths.translate(["x", word], ["/src/shop"], "/src/fix", ["/src/shop/.worktrees/other"])
    assert translated == ["x", expected or word]


def test_a_folder_name_never_becomes_shell_code() -> None:
    own = "/src/a b;c"
    assert checkout_paths.translate(["serve", "/src/shop/dist"], ["/src/shop"], own, []) == ["serve", f"{own}/dist"]
    for words in (["serve /src/shop/dist"], ["sh", "-c", "serve /src/shop/dist"], ["/src/shop/bin/dev"]):
        with pytest.raises(SwitchError, match="with a relative path"):
            checkout_paths.translate(words, ["/src/shop"], own, [])
