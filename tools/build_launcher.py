"""Builds the compiled launcher into this virtual environment, and makes it the interpreter of `appswitch` there.

Without a C compiler it prints a warning and succeeds: Python then starts all programs.
With a path as its argument, it only builds the launcher there, or fails.
"""

import os
import shlex
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import appswitch
from appswitch.launch import launcher

_FLAGS = ("-std=gnu11", "-Os", "-static", "-s", "-fstack-protector-strong", "-Wall", "-Wextra", "-Wconversion")
#: The kernel reads at most this many bytes of a script's shebang line.
_MAX_LINE = 255


def build(target: Path, flags: Iterable[str] = _FLAGS) -> None:
    """Compile the launcher to `target`. Raises OSError or CalledProcessError if that fails."""
    new, sources = target.with_suffix(".new"), sorted(launcher.SOURCES.glob("*.c"))
    compiler = shlex.split(os.environ.get("CC") or "cc")
    subprocess.run([*compiler, *flags, f'-DBUILD_ID="{launcher.build_id()}"', "-o", new, *sources], check=True)
    new.chmod(0o755)
    new.replace(target)


def install(script: Path) -> None:
    """Put the launcher in the shebang line. Raises OSError or CalledProcessError on failure, leaving Python there."""
    program = script.with_name(launcher.NAME)
    body = launcher.script_body(str(Path(appswitch.__file__).parents[1])).encode()
    first = script.read_bytes().partition(b"\n")[0]
    python = first.removeprefix(b"#!")
    if launcher.of_script(script):
        if launcher.is_current(program):
            return
        python = python.partition(b" ")[2]
        _replace(script, b"#!%b\n%b" % (python, body))
    line = b"#!%b %b" % (bytes(program), python)
    if len(line) > _MAX_LINE or len(line.split()) != 2 or python == b"/bin/sh":  # pip uses /bin/sh for such paths
        raise OSError(f"the path of {script.parent} is too long for a script's first line, or contains a space")
    if not launcher.is_current(program):
        build(program)
    _replace(script, b"%b\n%b" % (line, body))


def _replace(script: Path, text: bytes) -> None:
    new = script.with_suffix(".new")
    new.write_bytes(text)
    new.chmod(0o755)
    new.replace(script)


def main() -> None:
    if sys.argv[1:]:
        build(Path(sys.argv[1]))
        return
    try:
        install(Path(sys.executable).with_name("appswitch"))
    except (OSError, subprocess.CalledProcessError) as error:
        problem = error if isinstance(error, OSError) else "the compiler failed; it needs libc6-dev"
        print(f"The compiled launcher is not built ({problem}). Programs start without it, but later.", file=sys.stderr)


if __name__ == "__main__":
    main()
