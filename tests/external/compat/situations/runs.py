"""The ways to run a program once, and to judge it by what it prints.

A command is split as a shell would. It runs in a directory that has the files of `src/`, and `$tools` in it stands for
the directory of what was installed or built.
"""

import contextlib
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

from support.program import Program as Running
from support.program import wait_until

from ..scene import Scene
from .trial import Run

RUN_TIMEOUT = 20.0
"""Seconds after which a run counts as hanging."""
COMPLETE = r"(?m)^complete$"


def words(command: str, tools: Path) -> list[str]:
    """Return the arguments of a command."""
    return [word.replace("$tools", str(tools)) for word in shlex.split(command)]


def prints(command: str, pattern: str) -> Run:
    """Return a run that passes if the command ends, and has printed the pattern."""
    return lambda scene: _judge(scene.background(words(command, scene.tools)), pattern)


def through_proxy(proxy: str, run: Run) -> Run:
    """Return a run that starts a new server `proxy` at port 8000, on the client's host, before `run`."""

    def proxied(scene: Scene) -> str:
        with _serving(scene, "proxy", proxy, 8000, at="clients"):
            return run(scene)

    return proxied


def receives(receiver: str, port: int, sender: str) -> Run:
    """Return a run that passes if the server `worker` reports that it has got all that the sender sent."""

    def run(scene: Scene) -> str:
        with _serving(scene, "worker", receiver, port, at="servers") as worker:
            return _judge(scene.background(words(sender, scene.tools)), "") or _judge(worker, COMPLETE)

    return run


@contextlib.contextmanager
def _serving(scene: Scene, name: str, command: str, port: int, at: str) -> Iterator[Running]:
    server = scene.server(name, words(command, scene.tools), port, at=at)
    try:
        yield server
    finally:
        server.stop()
        for switch in {scene.place.servers, scene.place.clients}:
            wait_until(lambda switch=switch: not switch.services(name, port), lambda: f"the end of {name}")


def _judge(program: Running, pattern: str) -> str:
    try:
        program.wait(RUN_TIMEOUT)
    except AssertionError:
        return f"it did not end within {RUN_TIMEOUT:g} s"
    finally:
        program.stop(grace=0)
    said = f"{program.output()}\n{program.errors()}"
    if re.search(pattern, said):
        return ""
    lines = [line.strip() for line in said.splitlines() if line.strip()]
    del lines[1:-2]  # Ruby names the error in the first line, and Python in the last
    return " / ".join(line[-200:] for line in lines) or f"exit code {program.returncode}, without a message"
