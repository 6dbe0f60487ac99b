"""Which copy, release and sandbox a command gets behind a `current` link."""

import os
import shlex
import shutil

import pytest

from appswitch.cli.commands.app import COMMAND
from appswitch.cli.parsing import options
from appswitch.control import state_homes
from appswitch.control.errors import SwitchError
from unit.app.command_lines import plan_for_up, plan_in_use


class Site:
    def __init__(self, base, monkeypatch):
        self.base, self.path, self._monkeypatch = base, base / "shop", monkeypatch
        for release in ("one", "two", "three"):
            (self.path / "releases" / release / "private").mkdir(parents=True)
            (self.path / "releases" / release / "Procfile").write_text("web: serve\n")
            (self.path / "releases" / release / "live.env").write_text(f"RELEASE={release}\n")

    def link(self, release, name="current"):
        (self.path / name).unlink(missing_ok=True)
        (self.path / name).symlink_to(f"releases/{release}")

    def enter(self, folder):
        self._monkeypatch.chdir(self.path / folder)
        self._monkeypatch.setenv("PWD", str(self.path / folder))

    def values(self, line=""):
        return options.read(COMMAND, [*shlex.split(line), "--run-dir", str(self.base / "run")])

    def up(self, line=""):
        return plan_for_up(self.values(line))


@pytest.fixture
def site(tmp_path, monkeypatch):
    made = Site(tmp_path.resolve(), monkeypatch)
    monkeypatch.setenv("XDG_STATE_HOME", str(made.base / "state"))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(state_homes, "_of_account", list)
    made.link("one")
    made.enter("current")
    return made


@pytest.mark.parametrize("shell", ["entered again", "stayed", "lost its folder", "under sudo"])
def test_the_link_identifies_the_copy(site, monkeypatch, shell):
    first = site.up()
    site.link("two")
    if shell in ("entered again", "under sudo"):
        site.enter("current")
    if shell == "under sudo":
        monkeypatch.delenv("PWD")
    if shell == "lost its folder":
        shutil.rmtree(site.path / "releases/one")
    second = site.up("--env-file live.env")
    assert (second.name, second.file, second.digest) == ("shop", f"{site.path}/current/Procfile", first.digest)
    assert (second.parts["web"].folder, second.env["RELEASE"]) == (f"{site.path}/releases/two", "two")


def test_other_links_and_real_paths_name_their_folder(site):
    site.link("two", "shortcut")
    site.enter("shortcut")
    assert site.up().file == f"{site.path}/releases/two/Procfile"
    site.enter("releases/one")
    assert site.up().name == "one"


@pytest.mark.security
def test_the_next_release_inherits_the_sandbox(site):
    first = site.up("--sandbox --hide private")
    site.link("two")
    second = plan_in_use(site.values())
    release = f"{site.path}/releases/two"
    assert (second.sandbox.folder, second.sandbox.hide) == (release, (f"{release}/private",))
    assert second.sandbox_digest == first.sandbox_digest
    site.link("three")
    site.enter("releases/three")
    assert site.up("--as shop").sandbox


def test_going_back_keeps_the_latest_settings(site):
    site.up("--sandbox --pass-env TOKEN")
    for file in (site.base / "state").rglob("*.json"):
        os.utime(file, (1, 1))
    site.link("two")
    site.up("--pass-env none")
    site.link("one")
    assert site.up().sandbox.pass_env == ()


@pytest.mark.security
def test_a_sandbox_that_was_stored_without_the_link_is_not_lifted(site):
    (site.path / "current").unlink()  # so that the sandbox is stored without it
    site.enter("releases/one")
    site.up("--sandbox")
    site.link("two")
    site.enter("current")
    shutil.rmtree(site.path / "releases/one")
    with pytest.raises(SwitchError, match="had a sandbox"):
        plan_in_use(site.values())
    assert site.up("--no-sandbox").sandbox is None
    site.link("three")
    assert site.up().sandbox is None


@pytest.mark.security
def test_changing_another_link_lifts_no_sandbox(site):
    site.link("two", "live")
    site.enter("live")
    site.up("--sandbox")
    site.link("three", "live")
    site.enter("live")
    with pytest.raises(SwitchError, match="had a sandbox"):
        site.up()


@pytest.mark.security
def test_the_next_release_cannot_be_included_without_its_sandbox(site):
    site.up("--sandbox")
    site.link("two")
    (site.path / "app.toml").write_text('[inner]\napp = "current"\n')
    site.enter(".")
    with pytest.raises(SwitchError, match="outside the sandbox"):
        site.up()


@pytest.mark.parametrize(
    ("keys", "folder", "warns"),
    [
        ("singleton = true", "current", True),
        ('singleton = true\ndir = "../.."', "current", False),
        ('singleton = true\ndir = "."', "current", False),
        ("", "current", False),
        ("singleton = true", "releases/two", False),
    ],
)
def test_a_singleton_in_a_release_gets_a_warning(site, capfd, keys, folder, warns):
    (site.path / folder / "app.toml").write_text(f'[db]\nrun = "serve"\n{keys}\n')
    site.enter(folder)
    site.up()
    assert ("app.toml:1: db runs in a release's folder" in capfd.readouterr().err) == warns
