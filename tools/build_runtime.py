"""Builds the container runtime's two static programs, unless they are up to date. setup.py calls this for wheels.

Without a C compiler it prints a warning and succeeds: only containers need them.
"""

import os
import shlex
import subprocess
import sys
from pathlib import Path

_ROOT = Path(__file__).parents[1]
_FLAGS = ("-std=gnu11", "-Os", "-static", "-s", "-fstack-protector-strong", "-Wall", "-Wextra", "-Wconversion")


def build(package_root: Path = _ROOT / "src") -> None:
    folder = package_root / "appswitch/features/containers/bin"
    for source in (_ROOT / "native/container").glob("*.c"):
        target = folder / f"appswitch-{source.stem}"
        changed = max(path.stat().st_mtime for path in (source, *source.parent.glob("*.h")))
        if target.exists() and target.stat().st_mtime >= changed:
            continue
        try:
            folder.mkdir(parents=True, exist_ok=True)
            new = target.with_suffix(".new")
            subprocess.run([*shlex.split(os.environ.get("CC") or "cc"), *_FLAGS, "-o", new, source], check=True)
            new.replace(target)
        except OSError, subprocess.CalledProcessError:
            print("The container runtime is not built: that takes gcc and libc6-dev. All else works.", file=sys.stderr)
            return


if __name__ == "__main__":
    build()
