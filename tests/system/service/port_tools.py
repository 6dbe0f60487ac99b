"""Asks `lsof` and `fuser` which processes have a TCP port."""

import subprocess

from support.needs import need
from system.service.acting import Actor


def _script(port: int) -> str:
    """Return a script that prints one line of process IDs for each tool."""
    return f"exec 2>/dev/null; echo $({need('lsof')} -nti tcp:{port}); echo $({need('fuser')} {port}/tcp)"


def _parse(output: str) -> list[set[int]]:
    return [set(map(int, line.split())) for line in output.splitlines()]


def named_on_host(port: int) -> set[int]:
    """Return the processes that either tool names."""
    by_lsof, by_fuser = _parse(subprocess.check_output(["sh", "-c", _script(port)], text=True))
    return by_lsof | by_fuser


def named_inside(actor: Actor, port: int) -> list[set[int]]:
    """Return the processes that each tool names when the actor runs it."""
    actor("import subprocess")
    return _parse(actor(f"subprocess.check_output(['sh', '-c', {_script(port)!r}], text=True)"))
