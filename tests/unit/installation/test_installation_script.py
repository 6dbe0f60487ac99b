"""The testing API starts the script of the installation that it was imported from, also outside a venv."""

import sys
from pathlib import Path

import pytest

from appswitch.linux.isolation import apparmor
from appswitch.testing.options import appswitch_command

SITE = "lib/python3.13/site-packages"


@pytest.fixture(autouse=True)
def outside_a_venv(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "prefix", sys.base_prefix)
    monkeypatch.setattr(sys, "path", sys.path[:])


def install(prefix: Path, site: str = SITE, file: str = "appswitch/__init__.py") -> Path:
    """Put an installation first in the search path, and return its script."""
    script = prefix / "bin/appswitch"
    for path in (prefix / site / file, script):
        path.parent.mkdir(parents=True)
        path.touch(0o755)
    sys.path.insert(0, str(prefix / site))
    return script


@pytest.mark.parametrize("site", [SITE, "lib64/python3.11/site-packages", "lib/python3/dist-packages"])
@pytest.mark.parametrize("file", ["appswitch/__init__.py", "appswitch-1.0.dist-info/RECORD"])
def test_the_first_installations_script_is_used_and_gets_the_profile(tmp_path: Path, site: str, file: str) -> None:
    install(tmp_path / "hidden")
    script = install(tmp_path / "first", site, file)
    assert appswitch_command() == [str(script)] == [apparmor.command_path()]


def test_a_checkout_does_not_use_another_installations_script(tmp_path: Path) -> None:
    install(tmp_path / "hidden")
    install(tmp_path / "checkout", "src")
    assert appswitch_command()[0] == sys.executable


def test_a_link_to_pipxs_installation_is_not_used(tmp_path: Path) -> None:
    of_pipx, script = install(tmp_path / "pipx"), install(tmp_path / ".local")
    (tmp_path / "pipx/pyvenv.cfg").touch()
    script.unlink()
    assert appswitch_command()[0] == sys.executable
    script.symlink_to(of_pipx)
    assert appswitch_command()[0] == sys.executable
