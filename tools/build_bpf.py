"""Compiles the kernel trap generator's BPF programs, unless they are up to date. setup.py calls this for wheels.

Without clang it builds nothing and succeeds: only `run --generator kernel` needs them, and it reports their absence.
"""

import os
import shutil
import subprocess
import sysconfig
from pathlib import Path

from appswitch.features.kernel import objects

_ROOT = Path(__file__).parents[1]
_FLAGS = ("-target", "bpfel", "-std=gnu11", "-O2", "-ffreestanding", "-fno-stack-protector", "-Wall", "-Wextra")


def build(package_root: Path = _ROOT / "src") -> None:
    clang = shutil.which(os.environ.get("CLANG") or "clang")
    if clang is None:
        return
    folder = package_root / "appswitch/features/kernel/bin"
    folder.mkdir(parents=True, exist_ok=True)
    headers = f"/usr/include/{sysconfig.get_config_var('MULTIARCH')}"  # Debian keeps <asm/...> there
    mark = objects.mark()
    sources = {folder / f"{path.stem}{objects.SUFFIX}": path for path in objects.SOURCES.glob("*.c")}
    for leftover in {*folder.glob("*.o"), *folder.glob(f"*{objects.SUFFIX}")} - sources.keys():
        leftover.unlink()
    for target, source in sources.items():
        if not target.exists() or mark.encode() not in target.read_bytes():
            new = target.with_suffix(".new")
            subprocess.run(
                [clang, *_FLAGS, f'-DMARK="{mark}"', "-idirafter", headers, "-c", "-o", new, source], check=True
            )
            new.replace(target)


if __name__ == "__main__":
    build()
