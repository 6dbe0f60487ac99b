"""Compiles the kernel trap generator's BPF programs, unless they are up to date. setup.py calls this for wheels.

Without clang it builds nothing and succeeds: only `run --generator kernel` needs them, and it reports their absence.
"""

import os
import shutil
import subprocess
import sysconfig
from pathlib import Path

_ROOT = Path(__file__).parents[1]
_SOURCES = _ROOT / "native/bpf"
_FLAGS = ("-target", "bpfel", "-std=gnu11", "-O2", "-ffreestanding", "-fno-stack-protector", "-Wall", "-Wextra")


def build(package_root: Path = _ROOT / "src") -> None:
    clang = shutil.which(os.environ.get("CLANG") or "clang")
    if clang is None:
        return
    folder = package_root / "appswitch/kernel/bin"
    folder.mkdir(parents=True, exist_ok=True)
    headers = f"/usr/include/{sysconfig.get_config_var('MULTIARCH')}"  # Debian keeps <asm/...> there
    for source in _SOURCES.glob("*.c"):
        target = folder / f"{source.stem}.o"
        changed = max(path.stat().st_mtime for path in (source, *_SOURCES.glob("*.h")))
        if not target.exists() or target.stat().st_mtime < changed:
            new = target.with_suffix(".new")
            subprocess.run([clang, *_FLAGS, "-idirafter", headers, "-c", "-o", new, source], check=True)
            new.replace(target)


if __name__ == "__main__":
    build()
