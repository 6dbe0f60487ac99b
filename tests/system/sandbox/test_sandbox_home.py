"""A sandbox's home: a lasting one with --home, and the report of what a temporary one discards."""

import contextlib
import os
import shutil
import stat

import pytest

from support.modes import MODES, MYSELF, ORDINARY
from support.switch import Switch

pytestmark = pytest.mark.slow


def with_tool(laptop):
    tool = laptop.script(laptop.home / ".local/it's/bin/tool", "echo found")
    laptop.env["PATH"] = f"{tool.parent}:/usr/bin:/bin"


def test_a_home_lasts_is_private_and_has_the_users_tools(laptop, way):
    with_tool(laptop)
    laptop.file(laptop.home / ".gitconfig", "[user]\n")
    laptop.file(laptop.top / "config/git/ignore", "ignored\n")
    laptop.env["XDG_CONFIG_HOME"] = str(laptop.top / "config")
    home = laptop.home / "agents/one"
    assert laptop.reports('echo token > "${XDG_CONFIG_HOME:-$HOME/.config}/login"', "--home", home, way=way) == ""
    assert stat.S_IMODE(home.stat().st_mode) == 0o700
    script = f"cat ~/.config/login ~/.gitconfig ~/.config/git/ignore; tool; test ! -e {laptop.secret}"
    done = laptop.run(f"{script}; echo ~", "--home", home, way=way)
    assert done.stdout.split() == ["token", "[user]", "ignored", "found", str(home)]
    assert not (laptop.top / "config/login").exists()


@pytest.fixture
def switch(appswitch_command):
    if MYSELF.uid != 0:
        pytest.skip("this needs root, to choose a user who has an account")
    with contextlib.closing(Switch(MODES[0], appswitch_command)) as roots:
        roots.up()
        yield roots


def test_the_users_account_names_the_lasting_home(switch):
    for name in ("project", "home"):
        (switch.work / name).mkdir()
        shutil.chown(switch.work / name, "nobody")
    options = ["--sandbox", "--user", "nobody", "--home", f"{switch.work}/home"]
    done = switch.check(["getent", "passwd", "nobody", "root"], options=options, status=0, cwd=switch.work / "project")
    assert [line.split(":")[5] for line in done.stdout.splitlines()] == [f"{switch.work}/home", "/root"]


def test_added_paths_appear_in_the_home_only_while_they_are_added(laptop):
    cache = laptop.folder(laptop.home / ".cache/uv")
    laptop.run("touch ~/.cache/uv/shared", "--home", "~/agent", "--write", cache)
    laptop.run("mkdir -p ~/.cache/uv; touch ~/.cache/uv/own", "--home", "~/agent")
    assert os.listdir(cache) == ["shared"]
    assert "has its own ~/.cache/uv" in laptop.run("true", "--home", "~/agent", "--write", cache).stderr


def test_a_folder_can_be_added_after_a_path_inside_it(laptop):
    inner = laptop.folder(laptop.home / ".tool/versions/1")
    laptop.run("true", "--home", "~/agent", "--read", inner)
    assert laptop.run("touch ~/.tool/shared", "--home", "~/agent", "--write", "~/.tool").stderr == ""
    assert (laptop.home / ".tool/shared").exists()


def test_settings_and_toolchains_are_found_although_the_whole_real_home_is_readable(laptop):
    laptop.file(laptop.home / ".gitconfig")
    laptop.folder(laptop.home / ".rustup/toolchains")
    laptop.run("ls ~/.gitconfig ~/.rustup/toolchains/; test ! -e ~/.ssh", "--home", "~/agent", "--read", "~")


def test_commands_can_be_installed_in_the_home_beside_the_users(laptop):
    tool = laptop.script(laptop.home / ".local/bin/tool", "echo found")
    laptop.env["PATH"] = f"{tool.parent}:/usr/bin:/bin"
    laptop.run("cp ~/.local/bin/tool ~/.local/bin/installed", "--home", "~/agent")
    assert laptop.run("tool; installed", "--home", "~/agent").stdout == "found\nfound\n"
    assert os.listdir(tool.parent) == ["tool"]


def test_settings_last_although_the_real_folder_is_a_link(laptop):
    laptop.file(laptop.home / "dotfiles/config/git/config", "[user]\n")
    laptop.link(laptop.home / ".config", "dotfiles/config")
    laptop.run("cp ~/.config/git/config ~/.config/copy", "--home", "~/agent")
    assert (laptop.home / "agent/.config/copy").read_text() == "[user]\n"


def test_git_chooses_the_identity_by_the_projects_place_in_the_real_home(laptop, way):
    text = '[user]\nemail = private\n[includeIf "gitdir:~/src/"]\npath = ~/.git-work\n'
    settings = laptop.file(laptop.home / "dotfiles/git", text)
    laptop.link(laptop.home / ".gitconfig", settings)
    laptop.file(laptop.home / ".git-work", '[includeIf "gitdir/i:~/SRC/project/"]\npath = .git-client\n')
    laptop.file(laptop.home / ".git-client", "[user]\nemail = client\n")
    script = "git init -q; git config user.email"
    assert laptop.run(script, "--home", "~/agent", way=way).stdout == "client\n"
    in_dotfiles = laptop.run(f"{script}; cat git", "--home", "~/agent", way=way, cwd=settings.parent)
    assert in_dotfiles.stdout == f"private\n{text}"


def test_links_in_a_home_do_not_lead_the_set_up_outside(laptop):
    with_tool(laptop)
    home = laptop.home / "agent"
    laptop.link(laptop.project / "kept", "target")
    laptop.link(home / ".profile", laptop.project / "profile")
    laptop.link(home / ".local", laptop.project)
    listed = laptop.file(laptop.project / "list", text := "../src/project/kept\0target\0.local/kept\0target\0")
    laptop.link(home / ".appswitch-links", listed)
    assert laptop.run("tool", "--home", home).stdout == "found\n"
    assert sorted(os.listdir(laptop.project)) == ["kept", "list"]
    assert listed.read_text() == text

    laptop.link(home / "out", laptop.secret.parent)
    assert f"the symbolic link {home}/out" in laptop.refusal("--home", home, "--read", home / "out")


def test_homes_that_would_open_too_much_are_refused_before_they_are_created(laptop):
    laptop.link(laptop.project / "link", laptop.secret.parent)
    for folder, reason in (
        ("home", "lies in the project"),
        ("link", "the symbolic link"),
        ("~", "contains your home folder"),
        (laptop.top, "contains your home folder"),
        ("..", "contains the project"),
        ("~/.config", "your profiles"),
        ("~/.local", "the switch's state"),
        ("~/.local/state/appswitch/homes", "the switch's state"),
        (laptop.switch.run_dir / "home", "the switch's state"),
        ("/var/tmp", "other programs"),
        (laptop.secret, "cannot be created"),
    ):
        assert reason in laptop.refusal("--home", folder)
    assert sorted(os.listdir(laptop.home)) == [".ssh", "src"]
    assert os.listdir(laptop.project) == ["link"]


@pytest.mark.parametrize("options", [[], ["--home", "~/agent"]], ids=["temporary", "lasting"])
def test_a_login_shell_finds_the_tools_that_are_on_the_path_now(laptop, options):
    laptop.run("true", *options)
    with_tool(laptop)
    assert laptop.run("PATH=/usr/bin:/bin bash -lc tool", *options).stdout.endswith("found\n")


def test_discarded_files_are_reported_but_not_caches(laptop, way):
    caches = "mkdir -p ~/.cache/uv ~/.npm ~/.tool/tmp; touch ~/.cache/uv/a ~/.npm/a ~/.tool/tmp/a ~/.bash_history"
    laptop.file(laptop.home / ".gitconfig")
    assert laptop.reports(f"{caches} /tmp/a /var/tmp/a $XDG_RUNTIME_DIR/a kept; ln -s /etc ~/etc", way=way) == ""
    report = laptop.reports(f"{caches} ~/.tool/login ../yarn.lock \"$(printf '../a\\033b')\"", way=way)
    assert f"discarded {laptop.home}/src/a\\x1bb, {laptop.home}/src/yarn.lock, {laptop.home}/.tool/login: " in report
    assert "--write" in report
    assert "--home" in report


def test_many_discarded_files_make_one_line(laptop):
    [line] = laptop.reports("cd; touch $(seq 2000)").splitlines()
    assert " and 1,995 more: " in line


def test_a_tools_many_files_do_not_crowd_discarded_work_out_of_the_report(laptop):
    script = "cd; mkdir early .tool late; touch early/work late/work; cd .tool; seq 20000 | xargs touch"
    assert f"discarded {laptop.home}/early/work, {laptop.home}/late/work, " in laptop.reports(script)


def test_a_start_in_a_subfolder_and_a_shared_tmp_are_warned_of(laptop):
    laptop.file(laptop.project / ".git/HEAD")
    subfolder = laptop.folder(laptop.project / "packages/web")
    assert f"add --write {laptop.project}\n" in laptop.run("true", cwd=subfolder).stderr
    assert laptop.run("true", "--write", laptop.project, cwd=subfolder).stderr == ""
    assert "shares /tmp," in laptop.run("true", "--write", "/tmp").stderr


def test_one_name_in_two_folders_is_warned_of(laptop, way):
    laptop.actor(name=way)
    assert laptop.run("true", "--name", way, way=way).stderr == ""
    other = laptop.folder(laptop.home / "src/other")
    assert f"already runs in {laptop.project}," in laptop.run("true", "--name", way, cwd=other, way=way).stderr


def test_a_project_that_was_entered_through_a_link_exists_under_that_path(laptop):
    entered = laptop.link(laptop.home / "code", "src") / "project"
    laptop.run(f"touch {entered}/made", cwd=entered, env={"PWD": str(entered)})
    assert (laptop.project / "made").stat().st_uid == ORDINARY.uid
