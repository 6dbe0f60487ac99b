"""git commits in a sandbox, but the program cannot change what git would later run outside it."""

import shlex

import pytest

from support.needs import need
from support.program import wait_until

pytestmark = pytest.mark.slow

COMMIT = "echo $$ > file; git add file; git commit -qm inside; git checkout -qb topic; echo > file; git stash -q"


@pytest.fixture(autouse=True)
def repository(laptop):
    need("git")
    laptop.link(laptop.home / ".gitconfig", laptop.file(laptop.home / "dotfiles/git", "[include]\npath = ~/.who\n"))
    laptop.file(laptop.home / ".who", '[user]\nname = "Test User"\nemail = user@example.com # work\n')
    laptop.file(laptop.home / ".git-credentials", "secret")
    laptop.native("git init -q -b main --template= && git commit -qm first --allow-empty")


def refused(actor, *scripts):
    """Return those of the scripts that fail."""
    return [script for script in scripts if actor(f"shell({script!r})")[0]]


def test_commits_work_and_hooks_and_configuration_are_read_only(laptop):
    actor = laptop.actor()
    assert actor(f"shell({COMMIT!r})") == [0, ""]
    assert actor("shell('git gc -q')") == [0, ""]
    assert laptop.native("git log -1 --format='%s by %an'") == "inside by Test User\n"
    attempts = [
        "touch .git/hooks/pre-commit",
        "git config core.fsmonitor ./run",
        "echo >> .git/config",
        "mv .git/hooks .git/old",
        "mv .git old",
        "echo >> ~/.gitconfig",
        "cat ~/.git-credentials",
    ]
    assert refused(actor, *attempts) == attempts
    laptop.native("git config branch.main.remote origin")
    wait_until(lambda: not actor("os.access('.git/config', os.W_OK)"), lambda: "the new configuration's mount")
    laptop.run("touch .git/hooks/mine", "--write", ".git/hooks")


def test_hooks_and_settings_that_the_configuration_names_are_read_only(laptop):
    laptop.script(laptop.project / ".husky/_/pre-commit", "touch hook-ran")
    laptop.file(laptop.project / "shared.gitconfig")
    laptop.native("git config core.hooksPath .husky/_; git config include.path ../shared.gitconfig")
    laptop.native("git config extensions.worktreeConfig true")
    actor = laptop.actor()
    attempts = ["touch .husky/pre-push", "echo >> shared.gitconfig", "git config --worktree core.pager ./run"]
    assert refused(actor, "git commit -qm hooked --allow-empty", *attempts) == attempts
    assert (laptop.project / "hook-ran").exists()


def test_a_linked_worktree_commits_and_leaves_the_others_alone(laptop):
    laptop.native("git worktree add -q ../mine; git worktree add -q ../other; git worktree add -q inner; git add -N .")
    actor = laptop.actor(cwd=laptop.project.with_name("mine"))
    assert actor(f"shell({COMMIT!r})") == [0, ""]
    common = laptop.project / ".git"
    attempts = [
        f"touch {common}/hooks/pre-commit",
        "git config core.fsmonitor ./run",
        "echo gitdir: . > .git",
        f"echo . > {common}/worktrees/mine/commondir",
        f"rm {common}/worktrees/other/HEAD",
        f"echo >> {common}/HEAD",
        f"ls {laptop.project}/inner",
        f"touch {laptop.project}/new",
    ]
    assert refused(actor, *attempts) == attempts
    actor("shell('git worktree prune')")
    assert len(laptop.native("git worktree list").splitlines()) == 4
    assert laptop.native("git log -1 --format=%s mine") == "inside\n"
    assert refused(laptop.actor(), "touch outer", "touch inner/file") == ["touch inner/file"]


def test_private_folders_stay_writable_beside_the_main_checkout(laptop):
    laptop.native("git worktree add -q inner")
    script = "mkdir ~/.cache ~/src/new; touch file $XDG_CACHE_HOME/file; ! touch ../new"
    done = laptop.run(script, cwd=laptop.project / "inner", env={"XDG_CACHE_HOME": f"{laptop.project}/.cache"})
    assert "Read-only file system" in done.stderr


def test_automatic_maintenance_waits_while_other_worktrees_exist(laptop):
    laptop.native("git config gc.autoPackLimit 1; git config gc.autoDetach false; git worktree add -q ../other")
    pack = "git commit -qm $round --allow-empty; git repack -q"
    assert laptop.run(f"for round in 1 2 3; do {pack}; done").stderr == ""


def test_the_users_own_hooks_run(laptop):
    laptop.script(laptop.home / ".githooks/pre-commit", "exit 1")
    laptop.native("git config --global core.hooksPath '~/.githooks'")
    laptop.run("git commit -qm refused --allow-empty", status=1)


def advised(done):
    """Return the option with which the last warning ends."""
    return shlex.split(done.stderr.rpartition(" add ")[2])


@pytest.mark.parametrize(
    "setup",
    [
        'ln -s "../../my scripts/pre-commit" .git/hooks/',
        'git config core.hooksPath "$PWD/my scripts"',
        'ln -s "$PWD/my scripts" ~/linked; ln -s ~/linked/pre-commit .git/hooks/',
        'mkdir ~/hooks; ln -s "$PWD/my scripts/pre-commit" ~/hooks; git config --global core.hooksPath ~/hooks',
        'cp /bin/sh ~; cp my*/* .git/hooks; sed -i "s,/bin,$HOME," .git/hooks/pre-commit',
    ],
    ids=["link", "hooks-path", "two-links", "global", "interpreter"],
)
def test_a_hook_that_cannot_run_gets_a_warning_whose_advice_works(laptop, setup):
    laptop.script(laptop.project / "my scripts/pre-commit", "echo checked")
    laptop.native(f"mkdir .git/hooks; git worktree add -q ../mine; {setup}")
    mine = laptop.project.with_name("mine")
    done = laptop.run("true", cwd=mine)
    assert "git's pre-commit hook cannot run" in done.stderr
    done = laptop.run("git commit -qm hooked --allow-empty 2>&1", *advised(done), cwd=mine)
    assert done.stdout == "checked\n"
    assert "cannot run" not in done.stderr


def test_tracked_hooks_get_a_warning_whose_advice_works(laptop):
    hook = laptop.file(laptop.project / ".husky/pre-commit", "old\n")
    laptop.native("git config core.hooksPath .husky/_")
    assert laptop.run("true").stderr == ""
    laptop.native(f"git add .; git commit -qm old; git switch -qc topic; echo new > {hook}; git commit -qam new")
    option = advised(laptop.run(f"test ! -w {hook}"))
    assert option == ["--write", ".husky"]
    assert laptop.run("git switch -q main", *option).stderr == ""
    assert hook.read_text() == "old\n"


def test_a_worktree_says_that_the_main_history_is_writable(laptop, way):
    laptop.native("git worktree add -q ../mine")
    mine = laptop.project.with_name("mine")
    [warning] = laptop.run("true", cwd=mine, way=way).stderr.splitlines()
    assert f"{laptop.project}/.git, so the main repository's history and branches are writable" in warning
    script = f"{COMMIT}; test ! -w ../project/.git/config"
    assert laptop.run(script, "--write", "../project/.git", cwd=mine, way=way).stderr == ""


def test_a_token_in_the_users_settings_gets_a_warning(laptop):
    tokens = laptop.file(laptop.home / ".tokens", '[url "https://me:secret@git.test/"]\ninsteadOf = work:\n')
    laptop.native("git config --global --add include.path ~/.tokens")
    warning = laptop.run("true").stderr
    assert f"a password or token in {tokens}" in warning
    assert "secret" not in warning
    assert laptop.run(f"{COMMIT}; ! git config -l | grep secret", "--hide", tokens).stderr == ""


def test_hiding_a_tracked_file_gets_a_warning(laptop):
    for name in ("keys/a", "app.env", ".env", "keys2/a"):
        laptop.file(laptop.project / name, "secret")
    laptop.native("git add keys app.env")
    done = laptop.run("true", *(f"--hide={name}" for name in ("keys", "keys2", "app.env", ".env")))
    assert [line.split()[4] for line in done.stderr.splitlines()] == [
        f"{laptop.project}/{name}," for name in ("keys", "app.env")
    ]


def test_submodules_commit_and_keep_their_hooks(laptop):
    laptop.native(
        "git clone -q . ../library; git -c protocol.file.allow=always submodule -q add ../library deps/library"
    )
    attempts = ["touch $(git rev-parse --git-dir)/hooks/post-merge", "git config core.pager ./run", "echo > .git"]
    for actor in (laptop.actor(), laptop.actor(cwd=laptop.project / "deps/library")):
        actor(f"os.chdir('{laptop.project}/deps/library')")
        assert refused(actor, "git commit -qm more --allow-empty", *attempts) == attempts
    assert refused(actor, "touch ../../new")


@pytest.mark.parametrize("target", [".git", ".git/worktrees/other"])
def test_a_forged_git_file_does_not_open_another_repository(laptop, target):
    laptop.native("git worktree add -q ../other")
    folder = laptop.file(laptop.home / "scratch/.git", f"gitdir: {laptop.project}/{target}\n").parent
    done = laptop.run(f"test ! -e {laptop.project}", cwd=folder)
    assert "git will not work in the sandbox" in done.stderr


def test_a_forged_worktree_does_not_open_the_folder_above_it(laptop):
    folder = laptop.folder(laptop.home / "src/worktrees")
    laptop.file(folder / "forged/gitdir", f"{folder}/.git\n")
    laptop.file(folder / ".git", f"gitdir: {folder}/forged\n")
    laptop.run(f"test ! -e {laptop.project}", cwd=folder)
