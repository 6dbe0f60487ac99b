"""The compiled parts build with musl, and the Python code needs no function that musl lacks."""

import errno
import os
import re
import subprocess
import sysconfig
from pathlib import Path

import build_core
import pytest

from appswitch.linux import libc
from appswitch.linux.process import priority
from support.needs import need

pytestmark = pytest.mark.extended
ROOT = Path(__file__).parents[3]
#: The names of C functions in `libc.call("NAME", …)`, `call("NAME", …)` and `libc.NAME`.
FUNCTION = re.compile(r'(?:libc\.|[ (])call\(\s*"(\w+)"|\b(?:libc\.)+(\w+)')
#: These are the Python module's own names, and functions that are called only where they exist.
NOT_NEEDED = {*vars(libc), "mallopt", "malloc_trim"}


@pytest.fixture
def compiler(tmp_path: Path) -> list[str]:
    """Return the command of a compiler with musl's headers and the kernel's, which Debian keeps among glibc's."""
    machine = subprocess.check_output([need("gcc"), "-dumpmachine"], text=True).strip()
    for name in ("linux", "asm-generic", machine, f"{machine}/asm"):
        (tmp_path / Path(name).name).symlink_to(f"/usr/include/{name}")
    return [need("musl-gcc"), "-idirafter", str(tmp_path), "-o", str(tmp_path / "built")]


def test_the_core_builds(compiler: list[str]) -> None:
    flags = [*build_core.FLAGS, "-fno-lto", "-shared", "-fPIC", "-isystem", sysconfig.get_path("include")]
    subprocess.run([*compiler, *flags, *build_core.SOURCES], check=True)


def test_the_launcher_and_the_runtime_build(compiler: list[str]) -> None:
    flags = ["-std=gnu11", "-static", "-Wall", "-Wextra", "-Wconversion", "-Werror", '-DBUILD_ID=""']
    subprocess.run([*compiler, *flags, *ROOT.glob("native/launcher/*.c")], check=True)
    for source in ROOT.glob("native/container/*.c"):
        subprocess.run([*compiler, *flags, source], check=True)


def test_musl_has_the_functions_that_python_code_calls(compiler: list[str]) -> None:
    names = {"".join(match) for path in ROOT.glob("src/**/*.py") for match in FUNCTION.findall(path.read_text())}
    assert {"capset", "signalfd", "epoll_ctl"} <= names
    required = [f"-Wl,--require-defined={name}" for name in names - NOT_NEEDED]
    subprocess.run([*compiler, "-static", *required, "-xc", "-"], input=b"int main(void) {}", check=True)


def test_the_priority_is_raised_without_sched_getscheduler(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_: int) -> int:
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr(os, "sched_getscheduler", fail)
    subprocess.run(["true"], preexec_fn=priority.raise_priority, check=True)
