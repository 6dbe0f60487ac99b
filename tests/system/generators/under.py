"""A switch whose programs all use one trap generator."""

import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from appswitch.linux.process import procfs
from support.hosts import Namespace
from support.modes import MODES, Mode, Person
from support.program import Program
from support.switch import Switch
from system.kernel.using import need_hooks
from system.service.acting import Actor, start_actor

Actors = Callable[..., Actor]


class Generator(NamedTuple):
    """`option` is given to `--generator`, and `ps` shows `shown`. `outer`: all is under another seccomp listener."""

    id: str
    option: str
    shown: str
    outer: bool = False

    def __str__(self) -> str:
        return self.id


SECCOMP = Generator("seccomp", "seccomp", "seccomp")
PTRACE = Generator("ptrace", "ptrace", "ptrace")
UNDER_LISTENER = Generator("under_listener", "auto", "ptrace", outer=True)
KERNEL = Generator("kernel", "kernel", "kernel")


class GeneratorSwitch(Switch):
    """A program's own `--generator` overrides the switch's."""

    def __init__(
        self, mode: Mode, command: Callable[[Person], Path], generator: Generator, c_program: Callable[..., Path]
    ) -> None:
        self._namespace, self._as_user = None, []
        if generator == KERNEL:  # only root can use it, and its listeners are ports of the host
            need_hooks()
            user, mode, self._namespace = mode.program_owner, MODES[0], Namespace()
            self._as_user = ["--user", f"{user.uid}:{user.gid}"] if user.uid else []
        super().__init__(mode, command, {"APPSWITCH_WORKERS": "1"})
        self.generator = generator
        self._prefix = [str(c_program("outer_listener"))] if generator.outer else []
        if self._namespace is not None:
            self._prefix = self._namespace.enter()
            user.give(self.work)

    def close(self) -> None:
        try:
            super().close()
        finally:
            if self._namespace is not None:
                self._namespace.close()

    def command_line(self, argv: Sequence[str | os.PathLike[str]], **keywords: Any) -> list[str]:
        options = keywords.pop("options", ())
        chosen = () if "--generator" in options else ("--generator", self.generator.option)
        return super().command_line(argv, options=[*chosen, *self._as_user, *options], **keywords)

    def start(
        self, argv: Sequence[str], label: str, person: Person, env: Mapping[str, str] | None = None, **popen: Any
    ) -> Program:
        return super().start([*self._prefix, *argv], label, person, env, **popen)


@contextmanager
def actors_of(switch: Switch, actor_file: Path, python: str) -> Iterator[Actors]:
    """Starts actors, which also know src/scenes.py."""
    started: list[Actor] = []
    scenes = (Path(__file__).with_name("src") / "scenes.py").read_text()

    def start(name: str | None = None, **keywords: Any) -> Actor:
        started.append(start_actor(switch, actor_file.parent, python, name, **keywords))
        started[-1](scenes)
        return started[-1]

    try:
        yield start
    finally:
        for actor in reversed(started):
            actor.close()


def tracers_for(pid: int) -> list[int]:
    """Return the tracers that were started for the program with this first process."""
    return [each for each in procfs.processes() if procfs.command(each)[:1] == [f"appswitch-trace {pid}"]]


def tracer_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("TracerPid:")[2].split()[0])
