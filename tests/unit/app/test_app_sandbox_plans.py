"""What `app up` accepts and refuses in a confined folder, whose files a program in the sandbox may have edited."""

import json
import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest

from appswitch.app.plan import Plan
from appswitch.cli.commands import run
from appswitch.cli.commands.app import COMMAND
from appswitch.cli.parsing import options
from appswitch.cli.parsing.options import UsageError
from appswitch.control import state_homes
from appswitch.control.errors import SwitchError
from appswitch.model.options import run_arguments
from appswitch.switch.program_request import check_request
from unit.app.command_lines import plan_for_up, plan_in_use

pytestmark = pytest.mark.security

FILE = """name = "shop"
egress-allow = ["a.example:80,443", "@sites.txt"]
[web]
run = "serve"
open = 5173
"""
SECRET = "hunter2!"


class Project:
    def __init__(self, base):
        self.base = base
        self.path = base / "shop"
        self.path.mkdir()
        self.write("app.toml", FILE)
        self.write("sites.txt", "b.example\n")
        (base / "secrets").mkdir()
        for name in ("key", "app.toml"):
            (base / "secrets" / name).write_text(f'"{SECRET}" = 1\n')

    def write(self, name, text):
        (self.path / name).parent.mkdir(exist_ok=True)
        (self.path / name).write_text(text)

    def link(self, name, target):
        (self.path / name).unlink(missing_ok=True)
        (self.path / name).symlink_to(self.base / target)

    def values(self, line):
        return options.read(COMMAND, [*shlex.split(line), "--run-dir", str(self.base / "run")])

    def up(self, line=""):
        return plan_for_up(self.values(line))

    def refusal(self, line=""):
        with pytest.raises((SwitchError, UsageError)) as caught:
            self.up(line)
        assert SECRET not in str(caught.value)
        return str(caught.value)


@pytest.fixture
def project(tmp_path, monkeypatch):
    made = Project(tmp_path.resolve())
    monkeypatch.chdir(made.path)
    monkeypatch.setenv("XDG_STATE_HOME", str(made.base / "state"))
    monkeypatch.setenv("TOKEN", SECRET)
    monkeypatch.setenv("PATH", "/usr/bin:/bin")  # each plan would survey all of the developer's own tools
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(state_homes, "_of_account", list)
    return made


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        ('"shop"', '"bank"', "name bank"),
        ("open", 'name = "fix"\nopen', "name fix.shop"),
        ("open", 'ip = "10.9.9.9"\nopen', "ip 10.9.9.9, name web.shop"),
        ("open", 'hostname = "db"\nopen', "hostname db"),
        ("open", 'tag = "role=admin"\nopen', "tags 'role=admin'"),
        ("open", "host-ports = [5432]\nopen", "host-port 5432"),
        ("[web]", 'host-ports = "all"\n[web]', "host-port all"),
        ("open", 'expose = "8080:80"\nopen', "expose 8080:80"),
        ("5173", "5174", "open 5174"),
        ("open", 'link = "db=bank"\nopen', "link db=bank"),
        ("[web]", '[mail]\napp = { name = "postbox" }\n[web]', "link mail=postbox"),
        ("80,443", "22,80", "egress-allow a.example:22,80"),
        (":80,443", "", "egress-allow a.example"),
        ("open", 'egress-allow = "c.example"\nopen', "egress-allow c.example"),
        ("[web]", "egress-audit = true\n[web]", "egress-audit"),
        ("open", 'egress = "allow"\nopen', "egress allow"),
        ("open", "direct-dns = true\nopen", "direct-dns"),
        ("open", 'egress-allow = "b.example:53"\nopen', "egress-allow b.example:53"),
        ("open", 'link = "db=pg.corp.example"\nopen', "link db=pg.corp.example"),
        ("open", 'generator = "ptrace"\nopen', "generator ptrace"),
    ],
)
def test_an_edit_that_widens_needs_acceptance(project, old, new, named):
    project.up("--sandbox")
    project.write("app.toml", FILE.replace(old, new))
    assert f"by {named}: undo that, or add --accept-changes" in project.refusal()
    assert named in project.refusal("--sandbox")
    with pytest.raises(SwitchError, match="app up --accept-changes"):
        plan_in_use(project.values(""))
    project.up("--accept-changes")
    assert project.up().sandbox


def test_a_flag_that_is_false_is_not_passed(project):
    project.up("--sandbox")
    project.write("app.toml", f"{FILE}direct-dns = false\n")
    assert "--direct-dns" not in project.up().parts["web"].all_options().arguments()


@pytest.mark.parametrize(("written", "passed"), [("true", "always"), ("false", "never"), ('"auto"', "auto")])
def test_the_trap_of_epoll_ctl_is_no_permission(project, written, passed):
    project.up("--sandbox")
    project.write("app.toml", f"{FILE}trap-epoll = {written}\n")
    assert f"--trap-epoll={passed}" in project.up().parts["web"].all_options().arguments()


def test_only_a_parts_own_links_to_foreign_names_lead_outside(project):
    links = 'link = ["pg=pg.corp.example", "store=db.shop"]\n'
    project.write("app.toml", f'{FILE}{links}[db]\nrun = "db"\nname = "db"\n[mail]\napp = {{ name = "mail.corp" }}\n')
    spec = run_arguments.spec_of(options.read(run.COMMAND, project.up().parts["web"].all_options().arguments()))
    checked = check_request(spec.request()).options
    assert {"pg", "store", "db", "mail"} <= checked.link.keys()
    assert checked.outside_links == ("pg",)
    project.write("app.toml", f'{FILE}link = "pg=192.0.2.50"\n')
    assert "`appswitch forward --name pg 192.0.2.50:PORT`" in project.refusal()


def test_other_edits_need_none(project):
    project.up("--sandbox --egress-allow c.example --host-ports 5432")
    edited = FILE.replace("80,443", "443").replace('"serve"', '"other"\nhealth = "cmd:true"\ninstances = 2')
    project.write("app.toml", f'{edited}[job]\nrun = "job"\negress-allow = "c.example:22"\nhost-ports = [5432]\n')
    project.write(".env", "A=${HOME}${UNSET:-}\n")
    plan = project.up()
    for given in (plan.options, plan.parts["web"].options):
        assert {"--egress-allow=c.example", "--host-port=5432"} <= set(given.arguments())
    project.write("app.toml", FILE)
    assert "a.example:80,443" in project.refusal()  # what was given up does not come back by itself


def test_tags_cannot_be_dropped_and_a_procfile_opens_no_more(project):
    project.write("app.toml", FILE + 'tag = "group=agents"\n')
    project.up("--sandbox")
    project.write("app.toml", FILE)
    assert "tags none" in project.refusal()
    (project.path / "app.toml").unlink()
    project.write("Procfile", "web: serve\n")
    assert "open any port" in project.refusal()


def test_the_files_of_lists_cannot_grow(project):
    project.write("mine.txt", "c.example\n")
    plan = project.up("--sandbox --egress-allow @mine.txt")
    assert str(project.path / "mine.txt") in plan.sandbox.read
    project.write("mine.txt", "c.example\nd.example\n")
    project.write("sites.txt", "e.example\n")
    assert "by egress-allow d.example, egress-allow e.example:" in project.refusal("--egress-allow @mine.txt")
    project.link("mine.txt", "secrets/key")
    project.write("sites.txt", "")
    assert "outside its sandbox" in project.refusal("--accept-changes")


def test_a_file_cannot_open_the_network_from_the_start(project):
    project.write("app.toml", f"egress-audit = true\n{FILE}")
    assert "by egress-audit:" in project.refusal("--sandbox")
    assert project.up().sandbox is None


@pytest.mark.parametrize("name", ["app.toml", ".env", "sites.txt"])
def test_no_link_leads_to_a_hidden_file(project, name):
    project.up("--sandbox")
    project.link(name, "secrets/key")
    assert f"--read {project.base}/secrets/key" in project.refusal("--accept-changes")


@pytest.mark.parametrize(
    "text",
    [
        'env-file = "../secrets/key"',
        'egress-allow = "@../secrets/key"',
        'dir = "../secrets"',
        '[other]\napp = "../secrets"',
    ],
)
def test_no_path_leads_to_a_hidden_file(project, text):
    project.up("--sandbox")
    project.write("app.toml", f"{FILE}{text}\n")
    assert "outside its sandbox" in project.refusal("--accept-changes")


def test_what_the_sandbox_hides_in_an_added_folder_stays_hidden(project):
    project.up("--sandbox")
    assert "A" not in project.up("--read ../state").env
    project.link(".env", next(project.base.glob("state/appswitch/sandboxes/*")))
    assert "outside its sandbox" in project.refusal()


def test_env_files_and_variables(project):
    project.write(".env", "A=1\n")
    assert "--hide keeps" in project.refusal("--sandbox --hide .env")
    assert "A" not in project.up("--sandbox --hide .env --env-file none").env
    (project.base / "main.env").write_text("A=${TOKEN}\n")
    project.link(".env", "main.env")
    assert "has become a link" in project.refusal()
    assert "by a link" in project.refusal("--hide none --read .env")
    assert "outside its sandbox" in project.refusal("--hide none --env-file .env")
    assert "--pass-env TOKEN" in project.refusal("--hide none --read ../main.env")
    assert project.up("--hide none --pass-env TOKEN --env-file ../main.env").env["A"] == SECRET
    assert project.up("--read ../main.env").env["A"] == SECRET


def test_the_files_variables_and_folders_apply_only_inside(project):
    project.write("app.toml", FILE + 'dir = "sub"\nenv = { LD_PRELOAD = "./x.so", PATH = "." }\n')
    project.write("sub/x", "")
    plan = Plan.from_json(json.loads(json.dumps(project.up("--sandbox").to_json())))
    part = plan.parts["web"]
    launch = plan.launch(part.all_options(), part.folder, {"PATH": "/bin"}, part.variables(1))
    assert launch.folder == str(project.path)
    assert {"--sandbox", f"--workdir={project.path}/sub"} <= set(launch.options)
    assert {name: value for name, value in launch.env.items() if not name.startswith("APPSWITCH_SET_")} == {
        "PATH": "/bin"
    }


def test_the_confinement_is_the_folders(project, monkeypatch):
    project.up("--sandbox --write ../secrets")
    assert project.up("--as other").sandbox.write == (str(project.base / "secrets"),)
    assert project.up("--write none").sandbox.write == ()
    project.write("sub/Procfile", "web: serve\n")
    monkeypatch.chdir("sub")
    for line in ("", "--sandbox", "--no-sandbox"):
        assert "is not its application" in project.refusal(line)
    assert project.up("--sandbox --accept-changes").sandbox.folder == str(project.path / "sub")

    monkeypatch.chdir(project.base)
    Path("app.toml").write_text('[shop]\napp = "shop"\n')
    assert "would then run outside the sandbox" in project.refusal()
    monkeypatch.chdir(project.path)
    assert project.up("--no-sandbox").sandbox is None
    assert len(project.up().to_json()) == 5  # as released runners expect


@pytest.mark.parametrize("text", ["", "[]", '{"version": 2}'])
def test_damaged_settings_start_nothing(project, text):
    project.up("--sandbox")
    files = list(project.base.glob("state/appswitch/sandboxes/*"))
    for file in files:
        file.write_text(text)
    refusal = project.refusal()
    assert all(str(file) in refusal for file in files)


def test_a_proxy_and_its_password(project):
    proxy = "--sandbox --egress-proxy http://al@proxy.example:3128"
    assert "needs a password" in project.refusal(proxy)
    assert "takes no password" in project.refusal(proxy.replace("al@", f"al:{SECRET}@"))
    assert "could read or replace" in project.refusal(f"{proxy} --egress-proxy-password-file sites.txt")
    project.up(f"{proxy} --egress-proxy-password-file ../secrets/key --egress-report")
    assert project.up().parts["web"].options.arguments()[-3:] == [
        "--egress-proxy=http://al@proxy.example:3128",
        f"--egress-proxy-password-file={project.base}/secrets/key",
        "--egress-report",
    ]
    assert "could read or replace" in project.refusal("--read ../secrets")
    assert project.up("--egress-proxy none --egress-report=no").options.arguments()[-1] == "--egress-proxy=none"


def test_mistaken_options(project, monkeypatch):
    assert "needs --sandbox" in project.refusal("--egress-allow a.example")
    assert "contradicts" in project.refusal("--sandbox --no-sandbox")
    assert "--read: missing does not exist" in project.refusal("--sandbox --read missing")
    assert "without a value" in project.refusal(f"--sandbox --pass-env A={SECRET}")
    assert "its own settings" in project.refusal("--sandbox --write ..")
    monkeypatch.setattr(sys, "path", [*sys.path, str(project.path / ".venv/lib")])
    assert "from which AppSwitch runs" in project.refusal("--sandbox")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert "ordinary user" in project.refusal("--sandbox")


def move(project, monkeypatch, name):
    (project.base / name).parent.mkdir(exist_ok=True)
    project.path = project.path.rename(project.base / name)
    monkeypatch.chdir(project.path)


def test_the_sandbox_follows_a_moved_folder_with_its_paths(project, monkeypatch):
    project.write("private/key", SECRET)
    project.write("mine.txt", "c.example\n")
    project.up("--sandbox --hide private --egress-allow @mine.txt")
    move(project, monkeypatch, "store")
    plan = project.up()
    assert (plan.sandbox.folder, plan.sandbox.hide) == (str(project.path), (str(project.path / "private"),))
    project.write("mine.txt", "c.example\nd.example\n")
    assert "by egress-allow d.example:" in project.refusal()
    assert project.up("--no-sandbox").sandbox is None
    assert project.up().sandbox is None


def test_a_moved_folder_loses_access_to_the_one_that_it_has_left(project, monkeypatch):
    move(project, monkeypatch, "top/shop")
    assert project.up("--sandbox --write ..").sandbox.write == (str(project.base / "top"),)
    move(project, monkeypatch, "other/shop")
    assert project.up().sandbox.write == ()


def test_a_folder_that_is_made_again_stays_confined_and_so_does_the_moved_one(project, monkeypatch):
    project.up("--sandbox")
    moved = project.path.rename(project.base / "moved")
    shutil.copytree(moved, project.path)
    monkeypatch.chdir(project.path)
    assert plan_in_use(project.values("")).sandbox
    move(project, monkeypatch, "moved-again")
    assert project.up().sandbox
    assert project.up(f"--file {moved}").sandbox.folder == str(moved)


def test_a_new_folder_does_not_inherit_the_sandbox_of_a_removed_one(project):
    project.up("--sandbox")
    os.chdir(project.base)
    shutil.rmtree(project.path)
    project.path = project.base / "unrelated"  # it usually gets the same inode number
    project.path.mkdir()
    project.write("app.toml", '[web]\nrun = "serve"\n')
    assert project.up("--file unrelated").sandbox is None


def test_the_sandbox_cannot_write_the_state_of_another_shell(project, monkeypatch):
    monkeypatch.setattr(state_homes, "known", lambda *_: [str(project.base / "state"), str(project.path / ".state")])
    assert f"its own settings in {project.path}/.state" in project.refusal("--sandbox")
