"""Builds and executes the `appswitch run` command line that starts a part (one entry of app.toml)."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping, Sequence
from typing import NoReturn

from appswitch.control.paths import RunDir
from appswitch.launch import confine, launcher
from appswitch.text.system_text import encodable


def run_command(run_dir: RunDir, options: Sequence[str], command: Sequence[str]) -> list[str]:
    """Return the argv of this installation's `appswitch run`. Its Python ignores the part's PYTHONPATH and the like."""
    path = [os.path.abspath(entry) for entry in sys.path if entry]
    code = f"import sys; sys.path[:] = {path!a}; from appswitch.__main__ import main; sys.exit(main())"
    compiled = launcher.installed() if " " not in sys.executable else None
    # The compiled launcher takes the interpreter and its flags as one argument, as in a "#!" line.
    python = [str(compiled), f"{sys.executable} -IS"] if compiled else [sys.executable, "-IS"]
    return [*python, f"-c{code}", "run", f"--run-dir={run_dir}", *map(encodable, [*options, "--", *command])]


def become(argv: Sequence[str], env: Mapping[str, str]) -> NoReturn:
    """Replace this process with `argv`."""
    confine.exec_program(argv[0], argv, {os.fsencode(name): os.fsencode(value) for name, value in env.items()})
