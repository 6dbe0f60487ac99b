"""The core's files call downward only, as native/README.md says. The compiled files' symbols show the calls."""

import subprocess
import sysconfig
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

import build_core
import pytest

from appswitch.trap import core
from support.needs import need

pytestmark = pytest.mark.slow

#: The folders of native/core, from the bottom.
LAYERS = ("python", "worker", "seccomp", "transports", "calls", "datagrams", ".")

#: For each file, the other files that it uses, and one symbol of each.
Uses = dict[Path, dict[Path, str]]


def symbols(compiled: Path, which: str) -> list[str]:
    listing = subprocess.check_output(["nm", "--extern-only", "--portability", which, compiled], text=True)
    return [line.split()[0] for line in listing.splitlines()]


@pytest.fixture(scope="module")
def uses(tmp_path_factory: pytest.TempPathFactory) -> Uses:
    compiled = tmp_path_factory.mktemp("core") / "file.o"
    flags = [*build_core.FLAGS, "-fno-lto", "-isystem", sysconfig.get_path("include")]
    homes: dict[str, Path] = {}
    wanted: dict[Path, list[str]] = {}
    for source in build_core.SOURCES:
        subprocess.run([need("gcc"), *flags, "-c", "-o", compiled, source], check=True)
        file = source.relative_to(core.SOURCES)
        homes |= dict.fromkeys(symbols(compiled, "--defined-only"), file)
        wanted[file] = symbols(compiled, "--undefined-only")
    found = {file: {homes[name]: name for name in names if name in homes} for file, names in wanted.items()}
    assert Path("calls/connect.c") in found[Path("loop.c")]
    return found


def test_no_file_uses_a_higher_layer(uses: Uses) -> None:
    height = {file: LAYERS.index(str(file.parent)) for file in uses}
    upward = [
        f"{file} uses {name} of {other}"
        for file, others in uses.items()
        for other, name in others.items()
        if height[other] > height[file]
    ]
    assert upward == []


def test_no_files_form_a_cycle(uses: Uses) -> None:
    try:
        TopologicalSorter(uses).prepare()
    except CycleError as error:
        pytest.fail(" uses ".join(map(str, reversed(error.args[1]))))
