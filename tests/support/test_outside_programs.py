"""The guard for outside programs. Perl stands for those that a machine has, but that `make test` does not install."""

import subprocess

import pytest

from support import needs

pytestmark = pytest.mark.tooling


@pytest.fixture(autouse=True)
def _as_a_quick_test(monkeypatch):
    monkeypatch.setattr(needs, "quick_only", True)


@pytest.mark.parametrize(
    "command",
    [["perl", "-e1"], ["/usr/bin/perl", "-e1"], ["env", "--", "perl", "-e1"], ["sh", "-ec", "true && exec perl -e1"]],
)
def test_a_quick_test_fails_although_the_program_is_present(command):
    with pytest.raises(pytest.fail.Exception, match="`make test` does not install perl"):
        subprocess.run(command)
    needs.quick_only = False
    subprocess.run(command, check=True)


def test_an_unlisted_program_fails_too():
    with pytest.raises(pytest.fail.Exception, match="or list the program"):
        subprocess.run(["tsort", "/dev/null"])


def test_a_tests_own_program_may_have_any_name(tmp_path):
    (tmp_path / "perl").symlink_to("/bin/sh")
    assert subprocess.call(["perl", "-c", "exit 7"], env={"PATH": str(tmp_path)}) == 7


@pytest.mark.parametrize(("left_out", "outcome"), [("curl", pytest.skip.Exception), ("", pytest.fail.Exception)])
def test_a_missing_program_skips_only_if_it_could_not_be_installed(monkeypatch, tmp_path, left_out, outcome):
    monkeypatch.setattr(needs, "PATH", str(tmp_path))
    monkeypatch.setenv("APPSWITCH_LEFT_OUT", left_out)
    with pytest.raises(outcome, match="curl"):
        subprocess.run(["curl"], env={"PATH": str(tmp_path)})
