"""Programs that look up names with different resolver libraries. `src/look_up.c` describes their arguments."""

import subprocess
from pathlib import Path

import pytest

from support import needs

SOURCES = Path(__file__).parent / "src"
LIBRARIES = ["glibc", "musl", "go", "c-ares"]


@pytest.fixture(scope="session")
def resolver_program(public, go_program):
    """Builds the program for one of LIBRARIES, once, and returns its path."""

    def build(library):
        if library == "go":
            return go_program(SOURCES / "look_up_in_go.go")
        target = public / f"look_up_{library}"
        if library == "c-ares" and "libc-ares-dev" in needs.left_out():
            pytest.skip("libc-ares-dev could not be installed")
        compiler, flags = {
            "glibc": ("gcc", []),
            "musl": ("musl-gcc", ["-static"]),
            "c-ares": ("gcc", ["-DWITH_ARES", "-Wno-deprecated-declarations", "-lcares"]),
        }[library]
        if not target.exists():
            subprocess.run([needs.need(compiler), "-o", target, SOURCES / "look_up.c", *flags], check=True)
        return target

    return build
