"""Runs `make check-release` in the current folder, with the targets of sample_checks.mk."""

import sys
from pathlib import Path

from release.__main__ import main
from release.checks import Check

CHECKS = [
    *map(Check, ("fails", "skips", "passes", "edits")),
    Check("hangs", is_periodic=True),
    Check("pipe", "reader", {"END": "cat build/pipe"}, is_parallel=True, is_periodic=True),
    Check("pipe", "writer", {"END": "echo >build/pipe"}, is_parallel=True, is_periodic=True),
]

sys.exit(main(CHECKS, Path.cwd()))
