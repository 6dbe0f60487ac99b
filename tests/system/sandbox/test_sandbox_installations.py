"""A sandbox has what installed tools need, and neither the credentials nor the other projects beside them."""

import tomllib
from pathlib import Path

import pytest

from appswitch.features.sandbox.launch import tools
from appswitch.model.sandbox.home import XDG_FOLDERS, with_own_commands
from appswitch.model.sandbox.layout import SandboxLayout
from support.needs import need

pytestmark = pytest.mark.slow

INSTALLATIONS = tomllib.loads(Path(__file__).with_name("installations.toml").read_text())


def install(laptop, installation):
    """Create the files of an installation, and return its variables."""
    home = laptop.home
    for name, target in installation.get("links", {}).items():
        laptop.link(home / name, home / target)
    for name in installation.get("programs", []):
        laptop.script((home / name).resolve(), "true")
    for kind in ("needs", "secrets"):
        for name in installation.get(kind, []):
            laptop.file((home / name).resolve(), kind)
    path = ":".join([*(f"{home}/{name}" for name in installation.get("path", [])), "/usr/bin", "/bin"])
    return {"PATH": path} | {name: value.replace("~", str(home)) for name, value in installation.get("env", {}).items()}


@pytest.mark.parametrize("name", INSTALLATIONS)
def test_an_installation_has_its_files_and_no_secrets(laptop, name):
    installation = INSTALLATIONS[name]
    variables = install(laptop, installation)
    lines = [f"~/{program}" for program in installation.get("programs", [])]
    lines += [f"grep -q needs ~/{file}; test ! -w ~/{file}" for file in installation.get("needs", [])]
    passed = {name: value for name, value in variables.items() if name not in XDG_FOLDERS}
    passed["PATH"] = with_own_commands(passed["PATH"], str(laptop.home), "$HOME")
    lines += [f'test "${variable}" = {value}' for variable, value in passed.items()]
    done = laptop.run("\n".join([*lines, f"grep -Rs secret ~ {laptop.home} || true"]), env=variables)
    assert (done.stdout, done.stderr) == ("", "")


@pytest.mark.parametrize("granted", ["", "conf", "conf/settings.xml"])
def test_the_user_can_add_what_is_left_out(laptop, granted):
    variables = install(laptop, INSTALLATIONS["sdkman"])
    maven = laptop.home / "sdk/candidates/maven/3"
    assert laptop.run(f"cat {maven}/conf/settings.xml", "--read", maven / granted, env=variables).stdout == "secrets"


def test_a_lasting_home_follows_a_change_of_version(laptop):
    variables = install(laptop, INSTALLATIONS["sdkman"])
    assert laptop.run("mvn; grep -rs secret ~ || true", "--home", laptop.top / "lasting", env=variables).stdout == ""
    laptop.native("cd ~/sdk/candidates/maven; mv 3 4; ln -sfn 4 current; echo 'echo new' >> 4/bin/mvn")
    assert laptop.run("mvn", "--home", laptop.top / "lasting", env=variables).stdout == "new\n"


def test_a_folder_of_another_project_on_path_does_not_show_its_source(laptop):
    other = laptop.home / "src/other"
    for name, text in (("service", "secret"), ("installed", "library")):
        laptop.script(other / name / "bin" / name, "true")
        laptop.file(other / name / "lib/module", text)
    laptop.native(f"{need('git')} init -q; git add service", cwd=other)
    path = f"{other}/service/bin:{other}/installed/bin:/usr/bin:/bin"
    assert laptop.run(f"service; cat {other}/*/lib/module", env={"PATH": path}).stdout == "library"


def test_many_packages_of_pnpm_are_added_by_scope(laptop, monkeypatch):
    monkeypatch.setattr(tools, "_MAX_PNPM_PACKAGES", 1)
    install(laptop, INSTALLATIONS["pnpm-11"])
    laptop.folder(laptop.home / "pnpm/store/v11/links/@work")
    layout = SandboxLayout()
    tools.add_pnpm(layout, f"{laptop.home}/pnpm")
    assert sorted(Path(path).name for path in layout.entries) == ["@", "@my", "global"]
