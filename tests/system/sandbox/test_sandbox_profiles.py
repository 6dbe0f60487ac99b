"""`run --profile`, and the commands around it."""

import json
import re
import shutil
import tomllib
from pathlib import Path

import pytest

from support.modes import ORDINARY

pytestmark = pytest.mark.slow

PROFILES = ".config/appswitch/profiles"
AGENT = ("--profile", "agent")


@pytest.fixture
def profile(laptop):
    return laptop.file(laptop.home / PROFILES / "agent.toml", "sandbox = true\n")


def appswitch(laptop, *words, status=0):
    return laptop.switch.control(*words, status=status, env=laptop.env, cwd=laptop.project)


def test_two_projects_share_neither_localhost_nor_files(laptop, profile):
    namesake = laptop.folder(laptop.home / "work/project")
    first, again, second = (laptop.actor(*AGENT, cwd=cwd) for cwd in (laptop.project, laptop.project, namesake))
    home = first("os.environ['HOME']")
    first(f"server = create_server(('127.0.0.1', 8000)); write('{home}/login')")
    attempts = ["create_connection(('127.0.0.1', 8000)).close()", "read(os.path.expanduser('~/login'))"]
    assert [again.errno(attempt) for attempt in attempts] == [None, None]
    assert [second.errno(attempt) for attempt in attempts] == ["ECONNREFUSED", "ENOENT"]
    assert second.errno(f"read('{home}/login')") == "ENOENT"
    listed = json.loads(appswitch(laptop, "profile", "list", "-o", "json").stdout)
    assert listed == [{"name": "agent", "file": str(profile), "home": home}]


@pytest.mark.parametrize("added", [".local", ".local/state/appswitch"])
def test_an_earlier_sandbox_does_not_see_a_later_home(laptop, profile, added):
    earlier = laptop.actor("--read", laptop.folder(laptop.home / added))
    login = laptop.run("touch ~/login; printf %s ~/login", *AGENT).stdout
    assert earlier.errno(f"read('{login}')") == "ENOENT"


@pytest.mark.parametrize("place", ["home/src/project", "home/project", "home/.config/nvim", "elsewhere/project"])
def test_a_write_beside_the_project_or_above_a_subfolder_fails(laptop, profile, place):
    project = laptop.file(laptop.top / place / ".git/HEAD").parents[1]
    script = "mkdir -p ~/.config; touch made ~/.config/made /tmp/made; touch ../lost ../../lost || true"
    for cwd in (project, laptop.folder(project / "packages/web")):
        assert "'../lost': Read-only file system" in laptop.run(script, *AGENT, cwd=cwd).stderr


def test_a_project_in_gos_folder_leaves_the_module_cache_writable(laptop, profile):
    project = laptop.folder(laptop.home / "go/src/project")
    laptop.run("mkdir -p ~/go/pkg/mod; ! touch ../lost", *AGENT, cwd=project)


def test_a_profile_that_the_sandbox_could_write_is_refused_and_others_warn(laptop, profile):
    def check(*options):
        assert "change its own profile" in laptop.refusal(*AGENT, *options)
        assert "widen a later sandbox" in laptop.run("true", *options).stderr

    assert laptop.run("true", *AGENT, "--read", "~/.config").stderr == ""
    check("--write", "~/.config")
    laptop.file(laptop.project / "sites.txt", "none")
    profile.write_text("egress-allow = ['@~/src/project/sites.txt']")
    check()
    profile.unlink()
    laptop.link(profile, laptop.file(laptop.project / "agent.toml", "sandbox = true"))
    check()
    shutil.rmtree(profile.parent)
    laptop.file(laptop.home / "safe/agent.toml", "sandbox = true")
    laptop.link(profile.parent, laptop.link(laptop.project / "step", laptop.home / "safe"))
    check()


@pytest.mark.parametrize("sandbox", [True, False], ids=["sandbox", "list-only"])
def test_allow_prints_the_line_that_makes_its_change_last(laptop, profile, sandbox):
    laptop.file(profile.with_name("sites.txt"), "listed.example")
    laptop.file(laptop.project / "sites.txt", "planted.example")
    profile.write_text('egress-allow = ["@sites.txt", "old.example:443"]')
    name = f"lasting-{sandbox}".lower()
    laptop.actor(*AGENT, "--egress-allow", "once.example", name=name, sandbox=sandbox)
    [row] = laptop.switch.cli("allow", name, "-o", "json")
    assert sorted(row["entries"]) == ["listed.example", "old.example:443", "once.example"]
    if sandbox:
        laptop.switch.control("up", "--upgrade", status=0)

    _, advice, line = appswitch(laptop, "allow", name, "new.example:443").stdout.splitlines()
    assert str(profile) in advice
    assert sorted(tomllib.loads(line)["egress-allow"]) == ["@sites.txt", "new.example:443", "old.example:443"]
    done = appswitch(laptop, "allow", name, "--remove", "old.example", "--json")
    assert json.loads(done.stdout)
    assert 'egress-allow = ["@sites.txt"]\n' in done.stderr


def test_a_variable_in_a_path_is_named_as_the_cause(laptop, profile):
    for line in ('read = ["$HOME/src"]', 'home = "${HOME}/agent"'):
        profile.write_text(line)
        assert "~ for $HOME" in laptop.refusal(*AGENT)


def test_an_invalid_value_names_the_profile(laptop, profile):
    for line in ('write = ["missing"]', 'egress-allow = ["a b:c:d"]', "weight = 0", 'pass-env = ["A=b"]'):
        profile.write_text(line)
        assert str(profile) in laptop.refusal(*AGENT)


@pytest.mark.parametrize("example", ["codex", "gemini", "opencode"])
def test_one_command_copies_an_example_that_confines(laptop, example):
    assert f"`appswitch profile add {example}`" in laptop.refusal("--profile", example)
    appswitch(laptop, "profile", "add", example)
    assert "already exists" in appswitch(laptop, "profile", "add", example, status=1).stderr
    assert appswitch(laptop, "run", "--profile", example, "--", "test", "!", "-e", str(laptop.secret)).stderr == ""


def test_the_guides_first_recipe_brings_commits_back_from_a_clone(laptop, appswitch_command):
    guide = (Path(__file__).parents[3] / "docs/guides/sandbox.md").read_text()
    recipe = "".join(re.findall(r"```sh\n(.*?)```", guide, re.DOTALL)[:3])
    work = "test ! -e ../shop && git config user.name Agent && git commit -q --allow-empty -m work"
    tools = laptop.script(laptop.home / "bin/codex", work).parent
    laptop.env["PATH"] = f"{tools}:{appswitch_command(ORDINARY).parent}:/usr/bin:/bin"
    laptop.file(laptop.home / ".gitconfig", "[user]\nname = Test\nemail = test@example.org\n")
    laptop.native("git init -q ../shop; git -C ../shop commit -q --allow-empty -m start")
    assert laptop.native(f"{recipe}git log -1 --format=%an fix").endswith("\nAgent\n")
