"""Checkouts as real git makes them: their names, their shared settings, and the paths in a remembered command."""

import subprocess
from pathlib import Path

import pytest

from appswitch.app import checkout_reports
from appswitch.app.file import checkout_paths, git_layout, loader
from appswitch.app.plan import Plan
from appswitch.app.sandbox.settings import SandboxSettings
from appswitch.app.store.remembered import RememberedSetting, SettingKind
from appswitch.control.errors import SwitchError
from support.needs import need

SETTING = SettingKind("tests", "the value", "give it again")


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


def setting(folder: Path, home: Path) -> RememberedSetting:
    return RememberedSetting.around(SETTING, folder, [str(home)], is_per_folder=True)


def value(folder: Path, home: Path) -> object:
    return setting(folder, home).read(lambda fields: fields["value"])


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

    setting(web, tmp_path).write({"value": 1})
    assert [value(each, tmp_path) for each in (own, parents / "lib/the web", shop)] == [1, 1, None]
    assert git_layout.checkout_roots(own) == [own, web, parents / "lib/the web"]
    assert git_layout.checkout_roots(shop / "lib") == [shop, parents]


def test_a_separate_git_directory_shares_its_settings_and_keeps_those_of_the_previous_release(tmp_path: Path) -> None:
    main = repository(tmp_path / "shop", f"--separate-git-dir={tmp_path}/store")
    fix = worktree(main, tmp_path / "fix")
    RememberedSetting(SETTING, main, [str(tmp_path)]).write({"value": "stored under the folder"})
    assert value(main, tmp_path) == "stored under the folder"
    setting(main, tmp_path).write({"value": 2})
    assert [value(each, tmp_path) for each in (main, fix)] == [2, 2]
    assert git_layout.checkout_roots(main) == [main, fix]


@pytest.mark.security
def test_a_confined_copy_cannot_claim_the_checkout_around_it(tmp_path: Path) -> None:
    main = repository(tmp_path / "shop")
    agent = worktree(main, main / ".worktrees/agent")
    (agent / ".git").unlink()
    plan = Plan("agent.shop", str(agent / "app.toml"), {}, {}, [])
    assert checkout_reports.roots_of(plan)[0] == main
    assert checkout_reports.roots_of(plan._replace(sandbox=SandboxSettings(str(agent))))[0] == agent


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
