"""The installer of packages and the tests tell a static BusyBox, which images need, from a dynamic one."""

import shutil
import subprocess
from pathlib import Path

import pytest
from release.checks import CHECKOUT

from support import needs

pytestmark = pytest.mark.tooling


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """Return a folder for PATH without dpkg-query and apt-get, so that the installer only lists what is missing."""
    for name in ("bash", "awk", "ldd"):
        (tmp_path / name).symlink_to(shutil.which(name, path=needs.PATH))
    return tmp_path


def add_busybox(programs: Path, *, is_static: bool) -> None:
    shutil.copy(needs.static_busybox() if is_static else "/bin/true", programs / "busybox")


def missing(programs: Path, argument: str) -> list[str]:
    command = [CHECKOUT / "tools/debian-packages.sh", "--quiet", argument]
    return subprocess.check_output(command, env={"PATH": str(programs)}, text=True).split()


@pytest.mark.parametrize("argument", ["busybox-static", "--for-tests", "--for-quick-tests"])
def test_a_dynamic_busybox_is_enough_only_for_the_quick_tests(programs, argument):
    assert "busybox-static" in missing(programs, argument)
    add_busybox(programs, is_static=False)
    assert ("busybox-static" not in missing(programs, argument)) == (argument == "--for-quick-tests")
    add_busybox(programs, is_static=True)
    assert "busybox-static" not in missing(programs, argument)


@pytest.mark.parametrize(
    ("left_out", "outcome"), [("", pytest.fail), ("busybox-static", pytest.skip)], ids=["fails", "skips"]
)
def test_a_test_that_needs_an_image_names_the_dynamic_busybox(programs, monkeypatch, left_out, outcome):
    add_busybox(programs, is_static=False)
    monkeypatch.setattr(needs, "PATH", str(programs))
    monkeypatch.setenv("APPSWITCH_LEFT_OUT", left_out)
    with pytest.raises(outcome.Exception, match=r"busybox is linked dynamically.* busybox-static"):
        needs.static_busybox()
