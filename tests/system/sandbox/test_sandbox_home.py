"""A sandbox's home: the project's own, that of --home, and a throwaway one."""

import contextlib
import json
import os
import shutil
import stat

import pytest

from appswitch.model.options.profile import project_names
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
    assert laptop.run('echo token > "${XDG_CONFIG_HOME:-$HOME/.config}/login"', "--home", home, way=way).stderr == ""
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
    done = laptop.run("ls ~/.cache/uv", "--home", "~/agent", "--write", cache)
    assert (done.stdout, done.stderr) == ("shared\n", "")
    options = ("--home", "~/agent", "--write", cache, "--hide", cache / "shared")
    assert "has its own ~/.cache/uv" in laptop.run("true", *options).stderr


def test_a_start_leaves_the_links_of_a_running_sandbox(laptop):
    laptop.file(laptop.home / "notes/today", "text")
    running = laptop.actor("--read", "~/notes")
    laptop.run("test ! -e ~/notes/today")
    assert running("shell('cat ~/notes/today')") == [0, "text"]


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


@pytest.mark.parametrize("options", [["--home", "none"], []], ids=["temporary", "lasting"])
def test_a_login_shell_finds_the_tools_that_are_on_the_path_now(laptop, options):
    laptop.run("true", *options)
    with_tool(laptop)
    assert laptop.run("PATH=/usr/bin:/bin bash -lc tool", *options).stdout.endswith("found\n")


def test_each_folder_has_its_own_home_which_follows_a_move(laptop):
    def notes(*options, **keywords):
        return laptop.run("cat ~/notes 2>/dev/null || true", *options, **keywords).stdout

    laptop.file(laptop.home / ".config/appswitch/profiles/agent.toml", "sandbox = true")
    laptop.run("echo kept > ~/notes")
    assert notes(way="python") == "kept\n"
    assert notes("--profile", "agent") == ""
    moved = laptop.project.rename(laptop.project.with_name("moved"))
    laptop.folder(laptop.project)
    assert (notes(), notes(cwd=moved)) == ("", "kept\n")
    laptop.run("test ! -e ~/notes; echo thrown away > ~/notes; ! touch ../lost", "--home", "none", cwd=moved)
    assert notes(cwd=moved) == "kept\n"


def test_a_profiles_home_of_an_earlier_release_goes_to_its_folder_alone(laptop):
    laptop.file(laptop.home / ".config/appswitch/profiles/agent.toml", "sandbox = true")
    old = laptop.home / ".local/state/appswitch/homes" / project_names("agent", str(laptop.project))[1]
    laptop.file(old / "login")
    laptop.run(f"test ~ = {old}", "--profile", "agent")
    moved = laptop.project.rename(laptop.project.with_name("moved"))
    laptop.run("test ! -e ~/login", "--profile", "agent", cwd=laptop.folder(laptop.project))
    laptop.run("test -e ~/login", "--profile", "agent", cwd=moved)


def test_only_the_idle_homes_of_folders_that_are_gone_are_pruned(laptop):
    def homes(*words):
        return laptop.switch.control("home", *words, status=0, env=laptop.env)

    def states():
        return {os.path.basename(row["folder"]): row["state"] for row in json.loads(homes("list", "-o", "json").stdout)}

    gone, busy = (laptop.folder(laptop.home / "src" / name) for name in ("gone", "busy"))
    laptop.run("true")
    script = f"mkdir -p ~/go/pkg; chmod 500 ~/go; ln -s {laptop.secret.parent} ~/out; printf %s ~"
    home = laptop.run(script, cwd=gone).stdout
    laptop.actor(cwd=busy)
    gone.rmdir()
    busy.rename(busy.with_name("moved"))
    assert states() == {"busy": "in use", "gone": "gone", "project": "idle"}
    done = homes("prune")
    assert (f"Would remove {home}" in done.stdout + done.stderr, os.path.isdir(home)) == (True, True)
    homes("prune", "--force")
    assert states() == {"busy": "in use", "project": "idle"}
    assert (os.path.exists(home), laptop.secret.exists()) == (False, True)


def test_without_a_place_for_the_home_a_write_fails_or_the_start_does(laptop):
    assert "Read-only" in laptop.run("! touch ~/lost", env={"HOME": "/home/absent"}).stderr
    laptop.file(laptop.home / ".local")
    assert "or give --home none" in laptop.refusal()
    laptop.run("cat ~/.local; ! touch ~/lost", "--read", "~")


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
