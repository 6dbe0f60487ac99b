"""What is remembered of a copy and of its repository, and `app config`."""

import json
import shutil

import pytest

from system.app.workstation import workstation

__all__ = ["workstation"]

pytestmark = pytest.mark.slow


def settings(workstation, folder):
    rows = json.loads(workstation.app("config -o json", folder).stdout)
    return {row["setting"]: (row["value"], row["scope"]) for row in rows}


def test_config_shows_and_unsets_what_is_remembered(workstation):
    main, fix = workstation.home / "repository", workstation.home / "my fix"
    workstation.git("worktree add --detach ../fix")
    workstation.run(["git", "worktree", "move", "../fix", fix], main)
    (fix / "test.env").write_text("MODE=test\n")
    workstation.app("up -d --host-ports 5432 --env-file test.env -- busybox httpd -f -p 3000", fix)
    shared = {"command": ("busybox httpd -f -p 3000", "all worktrees"), "host-ports": ("5432", "all worktrees")}
    assert settings(workstation, fix) == shared | {"env-file": (f"'{fix}/test.env'", "this run")}
    assert settings(workstation, main) == shared

    assert "did you mean host-ports?" in workstation.app("config --unset host-port", fix, status=2).stderr
    assert "forgot host-ports" in workstation.app("config --unset Host-Ports,env-file", fix).stdout
    assert "host ports" not in workstation.app("up -d", fix).stderr
    workstation.app("run -- printenv MODE", fix, status=1)
    workstation.app("down", fix)
    workstation.app("config --unset all", main)
    assert "has no app.toml or Procfile" in workstation.app("up -d", fix, status=1).stderr


@pytest.mark.security
def test_config_ends_a_sandbox_only_from_outside_and_while_it_is_down(workstation):
    shop = workstation.write(workstation.home / "shop")
    (shop / "app.toml").write_text('[job]\nrun = "sleep 600"\nready = "start"\n')
    workstation.app("up -d --sandbox --pass-env TOKEN", shop)
    before = {"pass-env": ("TOKEN", "this folder"), "sandbox": ("on", "this folder")}
    assert "stop it first" in workstation.app("config --unset all", shop, status=1).stderr
    workstation.app("down", shop)
    listed = [workstation.command, "run", "--egress-allow", "a.example", "--", workstation.command]
    refusal = workstation.run([*listed, "app", "config", "--unset", "sandbox"], shop, status=1).stderr
    assert "cannot control an application" in refusal
    assert settings(workstation, shop) == before
    workstation.app("config --unset all", shop)
    assert settings(workstation, shop) == {}


def test_a_running_copy_is_found_after_a_move_to_another_file_system(workstation):
    workstation.git("status")
    old, new = workstation.home / "repository", workstation.home / "store"
    workstation.app("up -d --host-ports 5432 -- busybox httpd -f -p 3000", old)
    workstation.run(["cp", "-a", old, new])
    shutil.rmtree(old)
    said = workstation.app("up -d", new).stderr
    assert "stopping repository first, because its folder was moved" in said
    assert "own localhost: 5432 (remembered" in said
    assert [row["app"] for row in workstation.ps("--all")] == ["store"]
    state = workstation.home / ".local/state/appswitch"
    assert [len(list(state.glob(pattern))) for pattern in ("copies/*/*.json", "repositories/*.json")] == [1, 1]

    shutil.rmtree(new)
    workstation.app("prune")
    assert list(state.glob("copies/*/*.json")) == []
