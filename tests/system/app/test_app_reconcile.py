"""`app up` ends with one copy after renames, moves and logouts, and from any shell. test_app_model.py mixes these."""

import json
import shutil
import subprocess

import pytest

from appswitch.app.copy import discovery
from support.needs import need
from support.program import wait_until
from system.app.workstation import workstation

__all__ = ["workstation"]

pytestmark = pytest.mark.slow


@pytest.mark.extended
def test_rename_app(workstation):
    shop = workstation.write(workstation.home / "shop")
    (shop / "chosen.env").write_text("CHOSEN=yes\n")
    workstation.app("up -d --env-file chosen.env", shop)
    other = workstation.write(workstation.home / "other", "other", lock="other")
    with (other / "app.toml").open("a") as file:
        file.write('name = "taken"\n')
    workstation.app("up -d job", other)
    before = workstation.parts()

    workstation.write(shop, "taken.other")
    assert "the name taken.other is in use" in workstation.app("up -d", shop, status=1).stderr
    assert workstation.parts() == before

    workstation.write(shop, "store")
    assert "stopping shop first, because the application was renamed" in workstation.app("up -d web", shop).stderr
    assert workstation.apps() == ["store", "store", "taken.other"]

    workstation.write(shop, "store", job="worker")
    workstation.app("up -d", shop)
    [web, worker, _] = workstation.parts()
    assert (web.key, worker.key) == ("web", "worker")
    with open(f"/proc/{worker.pid}/environ") as environ:
        assert "CHOSEN=yes" in environ.read()
    workstation.app("up -d web", workstation.write(shop, "store", job="later"))
    assert workstation.apps() == ["store", "taken.other"]


@pytest.mark.extended
def test_shell_without_runtime_dir(workstation):
    shop = workstation.write(workstation.home / "shop")
    shells = ("login", "other-state")
    commands = [workstation.start([workstation.command, "app", "up", "-d"], shop, shell) for shell in shells]
    assert [command.wait() for command in commands] == [0, 0], list(map(str, commands))
    before = workstation.parts()
    assert len(before) == 2

    workstation.app("up -d", shop, "other-home")
    assert workstation.parts() == before
    for env in ({}, {"APPSWITCH_WITHOUT": "launcher"}):
        workstation.run([workstation.command, "run", "--", "getent", "hosts", "shop"], shell="cron", env=env)
    assert workstation.app(f"ps --all -o json --run-dir {workstation.home}/run").stdout.strip() == "[]"

    workstation.kill_runner("shop")
    workstation.app("down", shop, "other-home")
    assert workstation.parts() == []


@pytest.mark.extended
def test_up_after_logout(workstation):
    one, two = (workstation.write(workstation.home / name, name, lock=name) for name in ("one", "two"))
    for folder in (one, two):
        workstation.app("up -d web", folder)
    workstation.log_out()
    findings = json.loads(workstation.run([workstation.command, "doctor", "-o", "json"], status=1).stdout)
    [finding] = [each for each in findings if each["check"] == "unreachable"]
    assert (finding["state"], finding["text"].endswith("it still listens on 8000")) == ("problem", True)

    assert "restarting two too" in workstation.app("up -d web", one).stderr
    assert workstation.page("one") == "one 1"
    wait_until(lambda: workstation.page("two") == "two 1", lambda: "the other copy's link")
    assert workstation.apps() == ["one", "two"]


@pytest.mark.extended
def test_worktree_made_again(workstation):
    review, moved = workstation.home / "review", workstation.home / "moved"
    workstation.git(f"worktree add --detach {review}")
    workstation.app("up -d web", workstation.write(review))
    workstation.git(f"worktree remove --force {review}")
    workstation.git(f"worktree add --detach {review}")
    assert "in which it was started is gone" in workstation.app("up -d web", workstation.write(review)).stderr
    assert [part.folder for part in workstation.parts()] == [str(review)]

    workstation.app("up -d web", workstation.write(workstation.home / "shop", lock="shop"))
    workstation.git(f"worktree move {review} {moved}")
    assert [(row["app"], row["folder_gone"]) for row in workstation.ps("", moved)] == [("review.shop", True)]
    assert workstation.app("ps --all").stdout.count("(gone)") == 1
    workstation.kill_runner("review.shop")  # which would refuse a confined command too
    confined = [workstation.command, "run", "--egress-allow", "a.example", "--", workstation.command, "app"]
    for words in (["prune"], ["down", "--all"]):
        assert "cannot control an application" in workstation.run([*confined, *words], status=1).stderr
    assert workstation.app("prune", shell="other-home").stdout == f"stopped review.shop ({review})\n"
    assert workstation.apps() == ["shop"]
    workstation.app("down --all")
    assert workstation.apps() == []


@pytest.mark.extended
def test_a_moved_copy_keeps_its_focus_and_host_ports(workstation):
    workstation.app("up -d web", workstation.write(workstation.home / "other", "other", lock="other"))
    shop = workstation.write(workstation.home / "shop")
    workstation.run([need("git"), "init", "--quiet", str(shop)])
    workstation.app("up -d web --host-ports 5432", shop)
    workstation.app("focus", shop)

    store = shop.rename(workstation.home / "store")
    assert "own localhost: 5432 (remembered" in workstation.app("up -d web", store).stderr
    assert {row["app"]: row["focused"] for row in workstation.ps("--all")} == {"other": False, "shop": True}


@pytest.mark.security
def test_a_sandbox_outlasts_a_move_and_another_shell(workstation):
    secret = workstation.home / "secret"
    secret.touch()
    shop = workstation.write(workstation.home / "shop")
    (shop / "app.toml").write_text(f'name = "shop"\n[job]\nrun = "ls {secret} >> seen; exec sleep 99"\nready = "start"')
    workstation.app("up -d --sandbox", shop, "other-state")
    workstation.app("down", shop)
    workstation.log_out()
    moved = shop.rename(workstation.home / "moved")
    (moved / "seen").unlink(missing_ok=True)
    assert "runs in a sandbox" in workstation.app("up -d", moved, "other-home").stderr
    wait_until((moved / "seen").exists, lambda: "the part's start")
    assert (moved / "seen").read_text() == ""

    shutil.rmtree(workstation.base / "other-state/appswitch/sandboxes")
    assert "whose settings this folder does not have" in workstation.app("up -d", moved, status=1).stderr


@pytest.mark.parametrize("is_confined", [False, True])
@pytest.mark.security
def test_a_program_cannot_pass_for_a_runner(tmp_path, is_confined):
    (log := tmp_path.resolve() / "apps/switch/shop/runner.log").parent.mkdir(parents=True)
    script = "printf appswitch-app > /proc/$$/comm; echo named; read line"
    argv = [*([need("unshare"), "--map-current-user", "--net"] if is_confined else []), "sh", "-c", script]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with log.open("w") as errors, subprocess.Popen(argv, stderr=errors, **pipes) as process:
        assert process.stdout.readline() == b"named\n"
        assert (str(tmp_path.resolve()) in discovery.homes({}, [])) is not is_confined
