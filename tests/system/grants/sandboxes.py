"""Starts actors in sandboxes, and lets them run `appswitch` there."""

import shutil
from collections.abc import Sequence

from support.switch import Switch
from system.grants.world import HELPERS
from system.service.acting import SOURCES, Actor, start_actor

_COMMANDS = """
def appswitch(*words, **keywords):
    done = subprocess.run([{command!r}, *words], capture_output=True, text=True, **keywords)
    return [done.returncode, done.stdout + done.stderr]
"""


def start_sandbox(host: Switch, python: str, name: str | None, options: Sequence[str]) -> Actor:
    """Start an actor that knows HELPERS and `appswitch(*words)`, which returns the exit code and the output."""
    shutil.copyfile(SOURCES / "actor.py", host.work / "actor.py")
    home = host.base / "home"  # a sandbox refuses the home folder as its working folder
    home.mkdir(exist_ok=True)
    actor = start_actor(host, host.work, python, name, options=["--sandbox", *options], env={"HOME": str(home)})
    actor(HELPERS)
    actor(_COMMANDS.format(command=host.command_line([])[0]))
    return actor
