"""Builds the compiled core (the C extension) in the checkout, unless it is up to date. setup.py imports the flags.

Without a C compiler or Python's headers it prints a warning and succeeds: AppSwitch works without the core.
"""

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterable
from pathlib import Path

from appswitch.trap import core

SOURCES = sorted(core.SOURCES.rglob("*.c"))
FILE_NAME = "_core.abi3.so"
FLAGS = [
    *("-std=gnu11", "-fvisibility=hidden", "-fstack-protector-strong", "-fno-plt", "-flto=auto"),
    *("-Wall", "-Wextra", "-Wconversion", "-Werror"),
    "-DPy_LIMITED_API=0x030B0000",  # in later versions of the API, each change of a reference count is a call
    f"-DSOURCES={core.checksum()}",
]
COMPILER = shlex.split(os.environ.get("CC") or "cc")
_HEADERS = sysconfig.get_path("include")


def build(target: Path, sources: Iterable[Path] = SOURCES, flags: Iterable[str] = ("-O2",)) -> None:
    """Replace `target` atomically, so a running switch is unaffected. Raises CalledProcessError if compiling fails."""
    new = target.with_suffix(".new")
    includes = ["-isystem", _HEADERS, "-I", str(core.SOURCES)]
    subprocess.run([*COMPILER, "-shared", "-fPIC", "-g", *FLAGS, *flags, *includes, "-o", new, *sources], check=True)
    new.chmod(0o755)
    new.replace(target)


def main() -> None:
    if core.unavailable_reason() is None:
        return
    if core.IS_FREE_THREADED:
        problem = "it does not support a free-threaded Python"
    elif not shutil.which(COMPILER[0]) or not Path(_HEADERS, "Python.h").exists():
        problem = "that takes a C compiler and Python's headers (gcc, python3-dev)"
    else:
        try:
            build(Path(core.__file__).with_name(FILE_NAME))
            return
        except subprocess.CalledProcessError, OSError:
            problem = "the compiler failed, see above"
    print(f"The compiled core is not built: {problem}. AppSwitch works without; it connects slower.", file=sys.stderr)


if __name__ == "__main__":
    main()
