"""Runs `make check-release` in the current folder, with the targets of sample_checks.mk."""

import os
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
# SLEEPERS="NAME:SECONDS …" replaces the periodic checks.
if durations := os.environ.get("SLEEPERS"):
    CHECKS = [check for check in CHECKS if not check.is_periodic] + [
        Check("sleeps", name, {"FOR": seconds}, is_periodic=True)
        for name, seconds in (word.split(":") for word in durations.split())
    ]

sys.exit(main(CHECKS, Path.cwd()))
