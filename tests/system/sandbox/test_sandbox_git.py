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
        f"cat {laptop.home}/.git-credentials",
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
    script = "mkdir ~/.cache; touch file $XDG_CACHE_HOME/file; ! touch ../new"
    env = {"XDG_CACHE_HOME": f"{laptop.project}/.cache"}
    done = laptop.run(script, "--home", "none", cwd=laptop.project / "inner", env=env)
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
        'cp my*/* ~/tool; cp ~/tool .git/hooks/pre-commit; sed -i "s,^echo.*,$HOME/tool || true," .git/hooks/*',
    ],
    ids=["link", "hooks-path", "two-links", "global", "interpreter", "named-program"],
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


@pytest.mark.parametrize("change", ["echo '# new' >> .githooks/post-commit", "echo new > .githooks/added"])
def test_a_branchs_change_to_a_hook_is_not_undone(laptop, change):
    project = laptop.project.rename(laptop.project.with_name('a [b] "c\'s"'))
    laptop.script(project / ".githooks/post-commit", "echo the hook ran")
    setup = "git config core.hooksPath .githooks; touch file; git add .; git commit -qm old; git switch -qc topic"
    laptop.native(f"{setup}; {change}; git add .; git commit -qm new; git switch -q main", cwd=project)
    script = """
        git commit -qm diverged --allow-empty; git rebase -q topic && exit 1
        git diff --quiet HEAD && test -z "$(git status --short)"
        git switch -q topic && exit 1
        echo work > file
        git commit -qam lossy --no-verify && exit 1
        git commit -qm work file
    """
    errors = laptop.run(script, cwd=project).stderr
    assert "this rebase would stop halfway" in errors
    for expected in ("`git restore` for .githooks/", "would undo a change to .githooks/", "the hook ran"):
        assert expected in errors
    assert laptop.native("git show --format=%s --name-only topic", cwd=project).split() == ["work", "file"]

    laptop.native("git restore .githooks; echo '# my own edit' >> .githooks/post-commit", cwd=project)
    laptop.run("git commit -qam edited", cwd=project)
    laptop.run("git switch -q main; git diff --quiet", "--write", ".githooks", cwd=project)


def test_the_scripts_of_linked_hooks_are_read_only(laptop):
    for name in ("soft", "hard", "other"):
        laptop.script(laptop.project / "scripts" / name, f"echo {name} ran")
    laptop.link(laptop.project / ".git/hooks/pre-commit", "../../scripts/soft")
    laptop.link(laptop.project / ".git/hooks/pre-push", "../../missing/script")
    laptop.native("ln scripts/hard .git/hooks/post-commit")
    actor = laptop.actor()
    attempts = ["echo >> .git/hooks/pre-commit", "rm scripts/soft", "echo >> scripts/hard", "mv scripts old"]
    attempts += ["mkdir -p missing; rm -rf missing/script; echo > missing/script"]
    assert refused(actor, "echo >> scripts/other", *attempts) == attempts
    assert actor("shell('git add .; git commit -qm hooked')") == [0, "soft ran\nhard ran\n"]
    laptop.run("echo >> scripts/soft", "--write", "scripts/soft")


def test_lfs_fails_until_its_hook_is_installed(laptop):
    need("git-lfs")
    laptop.native("git lfs install --skip-repo")
    laptop.native("echo old > old.iso; git add .; git commit -qm old")
    migrate = "git lfs version; git lfs ls-files; ! git lfs migrate import --everything --include '*.iso' --yes"
    assert "git-lfs-install-outside" in laptop.run(migrate).stderr
    assert laptop.native("git show HEAD:old.iso; git status --short") == "old\n"
    work = "git lfs track '*.bin'; echo data > large.bin; git add .; git commit -qm large"
    assert "run `git lfs install`" in laptop.run(work, status=128).stderr
    laptop.native("git lfs install")
    laptop.run(work)
    laptop.native("git init -q --bare ~/remote; git push -q file://$HOME/remote main")
    assert [path.read_text() for path in laptop.home.glob("remote/lfs/objects/*/*/*")] == ["data\n"]


def test_a_worktree_says_that_the_main_history_is_writable(laptop, way):
    laptop.native("git worktree add -q ../mine")
    mine = laptop.project.with_name("mine")
    [warning] = laptop.run("true", cwd=mine, way=way).stderr.splitlines()
    assert f"{laptop.project}/.git, so the main repository's history and branches are writable" in warning
    script = f"{COMMIT}; test ! -w ../project/.git/config"
    assert laptop.run(script, "--write", "../project/.git", cwd=mine, way=way).stderr == ""


def test_settings_come_in_without_credentials_unless_they_are_named(laptop):
    tokens = laptop.file(laptop.home / ".tokens", '[url "https://me:hunter2@git.test/"]\ninsteadOf = work:\n')
    laptop.native("git config --global --add include.path ~/.tokens; git config http.extraHeader 'X-Key: hunter2'")
    actor = laptop.actor()

    def is_clean():
        return "hunter2" not in actor("shell('git config --list')")[1]

    assert is_clean()
    assert actor("shell('git ls-remote --get-url work:shop')") == [0, "https://git.test/shop\n"]
    assert actor(f"shell({COMMIT!r})") == [0, ""]
    laptop.native("git config --global github.token hunter2; git remote add origin https://hunter2@git.test/new")
    wait_until(is_clean, lambda: "a copy of the new settings")
    assert actor("shell('git remote get-url origin')") == [0, "https://git.test/new\n"]
    named = laptop.run("git config --list", "--read", tokens, "--read", ".git/config")
    assert (named.stdout.count("hunter2"), named.stderr) == (3, "")


def test_no_credential_comes_in_later_or_from_another_worktree(laptop):
    laptop.native("git config extensions.worktreeConfig true; git worktree add -q ../other")
    laptop.native("git -C ../other config --worktree http.extraHeader 'X-Key: hunter2'")
    actor = laptop.actor()
    assert actor("shell('grep -r hunter2 .git')") == [1, ""]
    laptop.native("git remote add origin https://me:hunter2@git.test/new")
    wait_until(lambda: not actor("os.access('.git/config', os.W_OK)"), lambda: "the new configuration's mount")
    assert actor("shell('git remote get-url origin')") == [0, "https://git.test/new\n"]


def test_a_filter_that_seems_to_have_a_credential_fails_instead_of_being_skipped(laptop):
    laptop.native("git config filter.redact.clean 'sed s/password=.*/password=REDACTED/'")
    laptop.file(laptop.project / ".gitattributes", "db.ini filter=redact\n")
    laptop.file(laptop.project / "db.ini", "password=hunter2\n")
    assert "seems to have a credential" in laptop.run("git add db.ini", status=128).stderr
    assert laptop.run("git add db.ini; git show :db.ini", "--read", ".git/config").stdout == "password=REDACTED\n"


def test_hiding_a_tracked_file_gets_a_warning(laptop):
    for name in ("keys/a", "app.env", ".env", "keys2/a"):
        laptop.file(laptop.project / name, "secret")
    laptop.native("git add keys app.env")
    hidden = (f"--hide={name}" for name in ("keys", "keys2", "app.env", ".env"))
    *warnings, refusal = laptop.run("git commit -qam emptied", *hidden, status=1).stderr.splitlines()
    assert [line.split()[4] for line in warnings] == [f"{laptop.project}/{name}," for name in ("keys", "app.env")]
    assert "would undo a change to app.env" in refusal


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
