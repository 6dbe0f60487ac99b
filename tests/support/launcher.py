"""Runs the compiled launcher so that a test sees when it leaves a start to Python."""

import os
from pathlib import Path

import pytest

from appswitch.launch import launcher

from . import needs

#: What the stand-in for Python prints first.
FELL_BACK = "python run"
#: Marks a test that needs the compiled parts, which `make coverage` switches off.
with_compiled_parts = pytest.mark.skipif(bool(os.environ.get("APPSWITCH_WITHOUT")), reason="APPSWITCH_WITHOUT is set")


def launcher_of(command: Path) -> Path:
    found = launcher.of_script(command)
    if found is None:
        pytest.skip("the compiled launcher is not installed: run `make core`")
    if "\nSeccomp:\t0" not in Path("/proc/self/status").read_text():
        pytest.skip("under a seccomp filter the launcher leaves every start to Python")
    needs.writable_sysctls()  # otherwise the launcher leaves every start to Python
    return found


def without_python(program: Path, *arguments: str) -> list[str]:
    """`appswitch run ARGUMENTS`, with echo(1) in Python's place."""
    return [str(program), "/bin/echo", "python", "run", *arguments]
