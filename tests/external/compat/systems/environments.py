"""Gives each system from PyPI a virtual environment of its own, with the versions that its files pin."""

import shutil
import subprocess
from pathlib import Path

from support.command import python_for_programs

from .catalog import System


def install(system: System, build: Path) -> bool:
    """Create `venv` in `build`, unless it is up to date or not needed. Return whether that has succeeded."""
    requirements, constraints = system.file("requirements.txt"), system.file("constraints.txt")
    if requirements is None or constraints is None:
        return True
    venv = build / "venv"
    stamp, wanted = venv / "installed.txt", requirements.read_text() + constraints.read_text()
    if stamp.exists() and stamp.read_text() == wanted:
        return True
    subprocess.run([python_for_programs(), "-m", "venv", "--clear", venv], check=True, umask=0o022)
    words = [
        venv / "bin/pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "-r",
        requirements,
        "-c",
        constraints,
    ]
    if subprocess.run(words, umask=0o022).returncode != 0:
        return False
    stamp.write_text(wanted)
    return True


def publish(venv: Path, copy: Path) -> None:
    """Copy an environment to where an ordinary user can run it, because the checkout may be private."""
    shutil.copytree(venv, copy, symlinks=True)
    for script in (copy / "bin").iterdir():
        if not script.is_symlink() and script.is_file():
            script.write_bytes(script.read_bytes().replace(bytes(venv), bytes(copy)))
