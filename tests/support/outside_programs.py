"""Passes the programs that a test starts through the guard of `needs`, also when the test does not ask for them.

It reads the command line of each subprocess. What those start in turn shows only on a bare system (`make test-bare`).
"""

import functools
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from itertools import pairwise

import pytest

from . import needs

_SHELLS = ("sh", "bash")
#: The first word of each command of a script.
_COMMAND = re.compile(r"(?:^|[;|&\n]|\$\(| -- )\s*(?:(?:exec|if|then|else|while|until|do|!)\s+)*([\w./-]+)(?=[\s;)]|$)")
_SYSTEM_FOLDERS = needs.PATH.split(":")


def programs_in(words: Sequence[str]) -> list[str]:
    """Return the first word of a command line, each word after `--`, and the packaged commands of a shell's script."""
    programs = [word for before, word in pairwise(["--", *words]) if before == "--"]
    for shell, option, script in zip(words, words[1:], words[2:], strict=False):
        if os.path.basename(shell) in _SHELLS and re.fullmatch("-[a-z]*c", option):
            programs += [word for word in _COMMAND.findall(script) if os.path.basename(word) in needs.PACKAGES]
    return programs


def check(program: str, search_path: str | None) -> None:
    """Apply the guard, unless the program is the test's own, or an unknown one that does not exist."""
    found, name = shutil.which(program, path=search_path), os.path.basename(program)
    if found is None:
        if program in needs.PACKAGES:
            needs.need(program)
    elif os.path.dirname(found) in _SYSTEM_FOLDERS:
        needs.check_tier(name)


def pytest_configure(config: pytest.Config) -> None:
    start = subprocess.Popen.__init__

    @functools.wraps(start)
    def guarded(self, args, *positional, **options):
        if needs.quick_only:
            words = [os.fsdecode(word) for word in (args if isinstance(args, list | tuple) else [args])]
            for program in programs_in(["sh", "-c", *words] if options.get("shell") else words):
                check(program, (options.get("env") or {}).get("PATH"))
        start(self, args, *positional, **options)

    patch = pytest.MonkeyPatch()
    patch.setattr(subprocess.Popen, "__init__", guarded)
    config.add_cleanup(patch.undo)
