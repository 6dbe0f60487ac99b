"""The README and the tutorial work in root's login and in an ordinary user's.

A page takes minutes under emulation, so the user of pipx follows one, and the user of the deb the other.
"""

import re
import shlex
from collections.abc import Callable, Iterator

import pytest

from external.distro.disk import SOURCES
from external.distro.emulator import OUTSIDE_PAGE, dns_log
from external.distro.machine import DEB_USER, PIPX_USER, Machine
from external.programs.pages import ROOT, commands, is_as_documented, readme_without_git, readme_worktrees

Follow = Callable[[list[str]], None]
_RESULT = re.compile(r"(.*?)--- exit status (\d+) ---", re.DOTALL)


@pytest.fixture
def follow(machine: Machine, user: str) -> Iterator[Follow]:
    """Return a function that runs commands in one shell of the user, and compares each with its comment."""

    def run_all(lines: list[str]) -> None:
        machine("resolvectl flush-caches")
        earlier_queries = dns_log(machine)
        transcript = machine(f"bash -s {shlex.join(lines)}", user=user, stdin=(SOURCES / "follow.sh").read_bytes())
        for line, (output, status) in zip(lines, _RESULT.findall(transcript), strict=True):
            print(f"$ {line}\n{output.strip()}")
            assert is_as_documented(line, int(status), output), f"exit status {status} of {line!r}:\n{output}"
        assert "tracker.example" not in dns_log(machine).removeprefix(earlier_queries)

    yield run_all
    machine("appswitch down --force", None, user=user)


@pytest.mark.parametrize("user", ["root", PIPX_USER])
def test_the_readme(follow: Follow, user: str) -> None:
    """The README only describes allow lists and sandboxes, so this adds a command for each."""
    fetch = f"--egress-allow git.example.com -- curl -sS http://git.example.com/  # prints {OUTSIDE_PAGE}"
    sandbox = f"--sandbox --user {DEB_USER}" if user == "root" else "--sandbox"
    *first_examples, _stop_the_switch = readme_without_git()
    follow([*first_examples, f"appswitch run {fetch}", f"appswitch run {sandbox} {fetch}", *readme_worktrees()])


@pytest.mark.parametrize("user", ["root", DEB_USER])
def test_the_tutorial(follow: Follow) -> None:
    follow(list(commands((ROOT / "docs/tutorial.md").read_text())))
