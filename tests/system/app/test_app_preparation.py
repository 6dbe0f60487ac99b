"""The first `app up` of a worktree copies its ignored files, and runs its setup command."""

import json

import pytest

from support import needs
from system.app.fixtures import folder_on, own_host
from system.app.folders import confine

__all__ = ["folder_on", "own_host"]

pytestmark = pytest.mark.slow

WORKER = '[worker]\nrun = "echo $GREETING >greeting; exec sleep 600"\nready = "start"\n'


@pytest.fixture
def checkouts(own_host, folder_on):
    """Makes a repository with these tracked files, and returns its main folder and a linked worktree."""
    needs.need("git")

    def make(name, files):
        main, fix = folder_on(own_host, name), folder_on(own_host, f"{name}-fix")
        for file, text in files.items():
            main.write(file, text)
        script = (
            f"git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a; git worktree add -q {fix.path}"
        )
        git = own_host.start(["sh", "-ec", script], "git", own_host.mode.program_owner, {}, cwd=main.path)
        assert git.wait() == 0, git
        return main, fix

    return make


def test_a_new_worktree_gets_its_files_and_its_setup_once(checkouts):
    main, fix = checkouts("shop", {"app.toml": WORKER, ".gitignore": ".env\n*.key\nruns\n"})
    main.write(".worktreeinclude", "\ufeff.env\r\n*.key\r\nnotes\r\n")
    for name, text in {".env": f"DATA={main.path}/db\n", "a.key": str(main.path), "b.key": "main", "notes": ""}.items():
        main.write(name, text)
    fix.write("b.key", "own")
    setup = 'echo "$APPSWITCH_APP" >>runs; test -e fixed; ip link show as0 >/dev/null; echo GREETING=hello >>.env'
    main.app("up", "-d", "--setup", f"set -e; {setup}")
    assert not (main.path / "runs").exists()
    assert [row["setting"] for row in json.loads(fix.app("config", "-o", "json").stdout)] == ["setup"]

    errors = fix.app("up", "-d", status=1).stderr
    assert f"copied from {main.path}: .env, a.key" in errors
    assert f"warning: .env, a.key name {main.path}" in errors
    assert "the setup command has failed with exit code 1, so no part was started" in errors
    assert [(fix.path / name).exists() for name in ("notes", "greeting")] == [False, False]
    assert (fix.path / "b.key").read_text() == "own"
    fix.wait_nothing_left()

    fix.write("fixed", "")
    fix.app("up", "-d")
    assert fix.app("run", "--", "sh", "-c", "until grep . greeting; do sleep 0.1; done").stdout == "hello\n"
    fix.app("down")
    (fix.path / "a.key").unlink()
    assert "copied" not in fix.app("up", "-d").stderr
    assert (fix.path / "runs").read_text().split() == ["shop-fix.shop"] * 2


def test_the_files_setup_precedes_a_foreground_copy_which_still_ends_by_itself(checkouts):
    fix = checkouts("once", {"app.toml": 'setup = "touch deps"\n[step]\nonce = "cat deps"\n'})[1]
    assert "setting up once-fix.once with `touch deps`" in fix.app("up").stderr


@pytest.mark.security
def test_no_link_is_followed_and_a_confined_worktree_gets_no_file(checkouts, own_host):
    needs.sandboxes()
    main, fix = checkouts("links", {"app.toml": WORKER, ".gitignore": "*.key\n", ".worktreeinclude": "*.key\n"})
    outside = own_host.work / "outside"
    outside.mkdir()
    own_host.mode.program_owner.give(outside)
    (outside / "secret").write_text("secret")
    (main.path / "keys").mkdir()
    main.write("keys/a.key", "a")
    (main.path / "b.key").symlink_to(outside / "secret")
    (fix.path / "keys").symlink_to(outside)
    fix.app("up", "-d")
    assert [path.name for path in outside.iterdir()] == ["secret"]
    assert (fix.path / "b.key").is_symlink()

    main, fix = checkouts("agent", {"app.toml": WORKER, ".gitignore": "*.key\n", ".worktreeinclude": "*.key\n"})
    main.write("a.key", "a")
    errors = confine(fix, "--setup", f"touch deps; touch {outside}/escaped || true").stderr
    assert "gets none of the files in .worktreeinclude, because it is confined" in errors
    assert [path.exists() for path in (fix.path / "a.key", fix.path / "deps", outside / "escaped")] == [
        False,
        True,
        False,
    ]


def test_a_command_runs_although_the_start_command_fails(checkouts):
    main, fix = checkouts("broken", {"dev.sh": "test -d deps || exit 127; exec SERVE 3000\n"})
    (main.path / "deps").mkdir()
    main.app("up", "-d", "--", "sh", "dev.sh")
    assert "the command runs in the copy without its server" in fix.app("run", "--", "mkdir", "deps").stderr
    assert fix.ask("3000") == ["broken-fix.broken/main#1"]
