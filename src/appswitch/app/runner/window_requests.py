"""Opens a copy's browser window for a program of that copy, which cannot start a browser outside AppSwitch itself.

The runner does that by `appswitch app browse`, with the variables of the last command from outside. So the program
chooses only the URL.
"""

import os
import shlex
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from appswitch.app import command
from appswitch.app.browse import browsers
from appswitch.app.file import start_command
from appswitch.app.plan import Plan
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.store.state import StateDir
from appswitch.control.errors import SwitchError
from appswitch.linux import storage
from appswitch.linux.events.event_loop import EventLoop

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
        child = PartProcess(
            loop, arguments, "/", shell, stdin=subprocess.DEVNULL, on_lines=lines.extend, on_change=on_change
        )
    except (OSError, ValueError) as error:  # the URL may be too long, or have a NUL character
        on_result(1, [f"appswitch: cannot open the window: {error}"])


def browser_variable(state: StateDir, plan: Plan, shell: Mapping[str, str]) -> dict[str, str]:
    """Return the variable that makes a start command open its pages in the copy's window, if the user can have one.

    In the everyday browser, they would show the copy that has the focus. Servers take `BROWSER` for a single program,
    so it names a script.
    """
    if plan.sandbox is None and start_command.is_command(plan.file):
        with suppress(SwitchError, OSError):
            browsers.find(shell)
            path = str(state.path / "open-window")
            script = f'#!/bin/sh\nexec {shlex.join(command.own_command())} app browse -- "$@"\n'
            storage.write_atomically(path, os.fsencode(script), 0o700)
            return {browsers.VARIABLE: path} if os.access(path, os.X_OK) and shlex.quote(path) == path else {}
    return {}
