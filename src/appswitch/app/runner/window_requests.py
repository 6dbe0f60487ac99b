"""Opens a copy's browser window for a program of that copy, which cannot start a browser outside AppSwitch itself.

The runner does that by `appswitch app browse`, with the variables of the last command from outside. So the program
chooses only the URL.
"""

import os
import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from appswitch.app import command
from appswitch.app.browse import browsers
from appswitch.app.file import dotenv, reading, start_command
from appswitch.app.plan import Plan
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.store.state import StateDir
from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.linux.events.event_loop import EventLoop

#: Tells `app browse` that a program has asked for the window, and not the user.
_PROGRAM_VARIABLE = "APPSWITCH_BROWSE_FOR_PROGRAM"
#: The env files that dev servers read by themselves. A later one wins.
_ENV_FILES = (".env", ".env.local", ".env.development", ".env.development.local")
#: Gets the exit code and the output of `app browse`.
OnResult = Callable[[int, list[str]], None]


def open_window(
    loop: EventLoop, state: StateDir, plan: Plan, shell: Mapping[str, str], url: Sequence[str], on_result: OnResult
) -> None:
    """Run `app browse` with `url`, which has one word or none."""
    options = [f"--run-dir={state.run_dir}", f"--file={plan.file}", f"--as={plan.name}"]
    lines: list[str] = []

    def on_change() -> None:
        if (code := child.exit_code) is not None:
            child.close()
            on_result(code, lines)

    try:
        arguments = ["app", "browse", *options, "--", *url]
        env = {**shell, _PROGRAM_VARIABLE: "1"}
        child = PartProcess(
            loop, arguments, "/", env, stdin=subprocess.DEVNULL, on_lines=lines.extend, on_change=on_change
        )
    except (OSError, ValueError) as error:  # the URL may be too long, or have a NUL character
        on_result(1, [f"appswitch: cannot open the window: {error}"])


def browser_variable(state: StateDir, plan: Plan, shell: Mapping[str, str]) -> dict[str, str]:
    """Return the variable that makes a start command open its pages in the copy's window, if the user can have one.

    In the everyday browser, they would show the copy that has the focus. Servers take `BROWSER` for a single program,
    so it names a script. That hides the value of an env file from them, so the script obeys it (`is_declined`).
    """
    if plan.sandbox is None and start_command.is_command(plan.file):
        with suppress(SwitchError, OSError):
            browsers.find(shell)
            path = str(state.path / "open-window")
            line = f'{_PROGRAM_VARIABLE}=1 exec {shlex.join(command.own_command())} app browse -- "$@"'
            script = f"#!/bin/sh\n{line}\n"
            storage.write_atomically(path, os.fsencode(script), 0o700)
            return {browsers.VARIABLE: path} if os.access(path, os.X_OK) and shlex.quote(path) == path else {}
    return {}


def is_for_program(environment: Mapping[str, str]) -> bool:
    """Return whether `app browse` was started through the script in `BROWSER`, or by `open_window`."""
    return _PROGRAM_VARIABLE in environment


def is_declined(folders: Sequence[Path]) -> bool:
    """Return whether the env files of these folders say `BROWSER=none`. Those of a later folder win."""
    value = ""
    for path in (folder / name for folder in folders for name in _ENV_FILES):
        with suppress(SwitchError):  # the file is missing, or is the program's business
            variables = dotenv.parse(path.name, reading.read_text(path), {}, lambda _: None)
            value = variables.get(browsers.VARIABLE, value)
    return value.strip().lower() == "none"
