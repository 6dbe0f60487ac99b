"""A wheel has the compiled launcher, and the installed command uses it.

`make check WHAT=packages` tries uv and pipx.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
from contextlib import closing
from pathlib import Path

import build_launcher
import pytest

from appswitch import __version__
from appswitch.launch import launcher, wheel_script
from support import modes
from support.command import installed_command
from support.launcher import launcher_of
from support.switch import Switch

pytestmark = pytest.mark.same_without_core
ROOT = Path(__file__).parents[3]


@pytest.mark.slow
def test_the_life_of_an_installed_wheel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    launcher_of(installed_command())
    monkeypatch.delenv("APPSWITCH_WITHOUT", raising=False)
    source, venv, link = tmp_path / "source", tmp_path / "venv", tmp_path / "appswitch"
    for name in ("src", "native/launcher", "native/container", "tools"):
        shutil.copytree(ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__", "*.so", "bin"))
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE", "LICENSE-MIT"):
        shutil.copy(ROOT / name, source)
    subprocess.run([sys.executable, Path(__file__).parent / "src/build_free_threaded.py"], cwd=source, check=True)
    [wheel] = source.glob("dist/*linux*.whl")
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    pip = [sys.executable, "-m", "pip", "--quiet", "--python", venv / "bin/python"]
    subprocess.run([*pip, "install", "--no-index", "--no-deps", "--no-compile", wheel], check=True)
    [site] = venv.glob("lib/python3*/site-packages")
    (site / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    link.symlink_to(venv / "bin/appswitch")
    with closing(Switch(modes.possible()[0], lambda _: link)) as switch:
        switch.up("--workers", "1")
        switch.check(["true"], status=0)
        assert switch.ask("status")["launched"] == 1
        assert switch.ask("status")["epoll_reader"]["in_use"] == (switch.mode.switch_owner.uid == 0)
    assert link.read_text().endswith(launcher.script_body(str(site)))
    subprocess.run([*pip, "uninstall", "--yes", "appswitch"], check=True)
    assert list(venv.rglob("*appswitch*")) == []


def test_without_a_compiler_a_wheel_has_no_launcher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CC", "false")
    build_launcher.build_into(tmp_path)
    assert not (tmp_path / launcher.PACKAGED).parent.exists()


def install(prefix: Path, python: str = "/venv/python", installer: str = "uv", recorded: str = "../appswitch") -> Path:
    """Lay out the files that an installer leaves, and return the script."""
    metadata = prefix / f"site/appswitch-{__version__}.dist-info"
    files = {
        prefix / "appswitch": f"#!{python}\nthe installer's\n",
        prefix / "site" / launcher.PACKAGED: "",
        metadata / "INSTALLER": f"{installer}\n",
        metadata / "RECORD": f'{recorded},sha256=old,1\n"a,b",,\n',
    }
    for path, text in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(0o750)
    return prefix / "appswitch"


def is_adopted(script: Path) -> bool:
    before = script.read_text()
    wheel_script.adopt(str(script), script.with_name("site"))
    return script.read_text() != before


@pytest.mark.parametrize("python", ["/venv/python", "/venv/python -E"])
def test_the_script_keeps_its_interpreter_and_mode_and_is_recorded(tmp_path: Path, python: str) -> None:
    script = install(tmp_path, python)
    assert [is_adopted(script), is_adopted(script)] == [True, False]
    assert script.read_text().startswith(f"#!{tmp_path}/site/{launcher.PACKAGED} {python}\n")
    assert script.stat().st_mode & 0o777 == 0o750
    [record] = tmp_path.glob("site/*/RECORD")
    assert record.read_text().endswith(f',{script.stat().st_size}\n"a,b",,\n')


def test_other_scripts_stay_as_they_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert not is_adopted(install(tmp_path / "a b"))
    assert not is_adopted(install(tmp_path / ("long" * 50)))
    assert not is_adopted(install(tmp_path / "movable", python="/bin/sh"))
    assert not is_adopted(install(tmp_path / "packaged", installer="rpm"))
    assert not is_adopted(install(tmp_path / "foreign", recorded="../other/appswitch"))
    script = install(tmp_path / "another-users")
    monkeypatch.setattr(os, "geteuid", lambda: script.stat().st_uid + 1)
    assert not is_adopted(script)


@pytest.mark.slow
@pytest.mark.security
def test_root_leaves_no_folder_in_another_users_installation(tmp_path: Path) -> None:
    """That user could not remove the files in such a folder, so `uv tool uninstall` would fail."""
    if os.geteuid() != 0:
        pytest.skip("it needs root")
    shutil.copytree(ROOT / "src/appswitch", tmp_path / "appswitch", ignore=shutil.ignore_patterns("__pycache__"))
    for path in tmp_path.rglob("*"):
        modes.ORDINARY.give(path)
    subprocess.run([sys.executable, "-m", "appswitch", "version"], cwd=tmp_path, env={}, check=True)
    assert [path for path in tmp_path.rglob("__pycache__") if path.stat().st_uid == 0] == []
    assert (tmp_path / "appswitch/__pycache__").is_dir()
