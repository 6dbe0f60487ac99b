"""Builds the sdist and the wheel, including shell completions, man pages and systemd units."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from appswitch.cli.commands import completion

from . import manual

CHECKOUT = Path(__file__).parents[2]
_FOLDERS = ("src", "native", "tools")
_FILES = ("pyproject.toml", "setup.py", "MANIFEST.in", "README.md", "LICENSE", "LICENSE-MIT")
_BUILT = shutil.ignore_patterns("__pycache__", "*.so", "*.egg-info", "bin")
COMPLETIONS = {
    "bash": "share/bash-completion/completions/appswitch",
    "zsh": "share/zsh/site-functions/_appswitch",
    "fish": "share/fish/vendor_completions.d/appswitch.fish",
}


def build(work: Path, out: Path) -> Path:
    """Build the sdist and the wheel into `out`. Return the wheel's path."""
    source = work / "source"
    for name in _FOLDERS:
        shutil.copytree(name, source / name, ignore=_BUILT)
    for name in _FILES:
        shutil.copy(name, source)
    _write_data(source / "data")
    # Python's own command for linking may make the core look for libraries in that Python's folder.
    linker = f"LDSHARED={os.environ.get('CC') or 'cc'} -shared"
    run("env", linker, sys.executable, "-m", "build", "--outdir", out, source)
    [wheel] = out.glob("*.whl")
    tag = manylinux_tag(wheel)
    return out / run(sys.executable, "-m", "wheel", "tags", "--remove", f"--platform-tag={tag}", wheel).strip()


def manylinux_tag(wheel: Path) -> str:
    """Return the most widely compatible platform tag that auditwheel allows for the wheel."""
    report = " ".join(run(sys.executable, "-m", "auditwheel", "show", wheel).split())
    found = re.search(r'consistent with the following platform tag: "(manylinux\w+)"', report)
    if found is None:
        sys.exit(f"No manylinux tag fits the wheel: {report}")
    return found[1]


def _write_data(prefix: Path) -> None:
    """Write the data files that setup.py installs under the prefix."""
    for shell, name in COMPLETIONS.items():
        write(prefix / name, completion.script(shell))
    for name, text in manual.pages().items():
        write(prefix / "share/man/man1" / name, text)
    shutil.copytree("packaging/systemd", prefix / "lib/systemd")
    shutil.copytree("packaging/examples", prefix / "share/doc/appswitch/examples")
    shutil.copy("packaging/copyright", prefix / "share/doc/appswitch")


def write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)


def run(*argv: str | Path) -> str:
    """Run a command and return its output. Raises CalledProcessError, which carries the output, if it fails."""
    return subprocess.run(argv, check=True, capture_output=True, text=True).stdout
