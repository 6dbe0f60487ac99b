"""Builds the compiled launcher into this virtual environment, and makes it the interpreter of `appswitch` there.

Without a C compiler it prints a warning and succeeds: Python then starts all programs.
With a path as its argument, it only builds the launcher there, or fails. setup.py calls `build_into` for wheels.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from appswitch.launch import launcher

_FLAGS = ("-std=gnu11", "-Os", "-static", "-s", "-fstack-protector-strong", "-Wall", "-Wextra", "-Wconversion")


def build(target: Path, flags: Iterable[str] = _FLAGS) -> None:
    """Compile the launcher to `target`. Raises OSError or CalledProcessError if that fails."""
    new, sources = target.with_suffix(".new"), sorted(launcher.SOURCES.glob("*.c"))
    compiler = shlex.split(os.environ.get("CC") or "cc")
    subprocess.run([*compiler, *flags, f'-DBUILD_ID="{launcher.build_id()}"', "-o", new, *sources], check=True)
    new.chmod(0o755)
    new.replace(target)


def build_into(package_root: Path) -> None:
    """Add the launcher to a wheel's files, or print a warning."""
    target = package_root / launcher.PACKAGED
    target.parent.mkdir(parents=True, exist_ok=True)
    try:
        build(target)
    except OSError, subprocess.CalledProcessError:
        shutil.rmtree(target.parent)
        _warn("that takes gcc and libc6-dev")


def install(script: Path) -> None:
    """Put the launcher in the first line. Raises OSError, ValueError or CalledProcessError, leaving Python there."""
    program, python = script.with_name(launcher.NAME), launcher.python_of(script)
    body = launcher.script_body(str(launcher.SITE)).encode()
    if launcher.of_script(script):
        if launcher.is_current(program):
            return
        launcher.replace_file(script, b"#!%b\n%b" % (python, body))
    line = launcher.first_line(program, python)
    if not launcher.is_current(program):
        build(program)
    launcher.replace_file(script, line + body)


def _warn(problem: object) -> None:
    print(f"The compiled launcher is not built ({problem}). Programs start without it, but later.", file=sys.stderr)


def main() -> None:
    if sys.argv[1:]:
        build(Path(sys.argv[1]))
        return
    try:
        install(Path(sys.executable).with_name("appswitch"))
    except (OSError, ValueError) as error:
        _warn(error)
    except subprocess.CalledProcessError:
        _warn("the compiler failed; it needs libc6-dev")


if __name__ == "__main__":
    main()
