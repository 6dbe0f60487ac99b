"""Starts the processes of parts with the input that each should have, and passes on what the user types.

A start command gets a terminal (`console.py`) if `up` has one. Any other server's input is an open pipe: file watchers
such as esbuild's exit at its end, and with a terminal, programs would ask questions that nobody may see.
"""

import subprocess
from collections.abc import Callable, Collection, Sequence

from appswitch.app.file import start_command
from appswitch.app.file.document import ONCE
from appswitch.app.plan import Invocation, Part, Plan
from appswitch.app.runner.console import Console
from appswitch.app.runner.instance import PartInstance
from appswitch.app.runner.part_process import PartProcess
from appswitch.linux.events.event_loop import EventLoop


class Inputs:
    """`report` is called with a part's key, an instance's name and a message."""

    def __init__(
        self, loop: EventLoop, instances: Callable[[], list[PartInstance]], report: Callable[[str, str, str], None]
    ) -> None:
        self._loop = loop
        self._instances = instances
        self._report = report
        self._input_receiver: PartInstance | None = None
        #: The terminal that a start command's next process gets.
        self.console: Console | None = None
        #: The latest process of a start command.
        self.command: PartProcess | None = None

    @property
    def has_terminal(self) -> bool:
        """Whether the start command's process has a terminal, or else whether its next one will."""
        return (self.command.console if self.command and not self.command.is_closed else self.console) is not None

    def start(
        self,
        plan: Plan,
        part: Part,
        arguments: Sequence[str],
        launch: Invocation,
        on_lines: Callable[[list[str]], None],
        on_change: Callable[[], None],
    ) -> PartProcess:
        """Start a process of a part of `plan`. Raises OSError.

        `on_lines` gets the lines of one read as a single text, which is much cheaper to pass on than each of them.
        """
        is_command = start_command.is_command(plan.file)
        child = PartProcess(
            self._loop,
            arguments,
            launch.folder,
            launch.env,
            stdin=subprocess.DEVNULL if part.kind == ONCE else self.console or subprocess.PIPE,
            on_lines=lambda lines: on_lines(["\n".join(lines)]),
            on_change=on_change,
            finds_questions=is_command,
        )
        if is_command:
            self.command = child
        return child

    def pass_input(self, keys: Collection[str] | None, data: bytes) -> None:
        """Give a typed line to one process of the parts in `keys`, or of all parts if it is None."""
        ranks = {
            instance: child.as_candidate(instance.part.key).rank
            for instance in self._instances()
            if (child := instance.child) and child.takes_input and (keys is None or instance.part.key in keys)
        }
        if not ranks:
            return
        instance = max(ranks, key=ranks.__getitem__)
        assert instance.child is not None
        if not instance.child.write_input(data.replace(b"\n", b"\r") if instance.child.console else data):
            self._report(instance.part.key, instance.name, "warning: it does not read its input, so a line was dropped")
        elif data.strip() and len(ranks) > 1 and instance is not self._input_receiver:
            self._input_receiver = instance
            self._report(instance.part.key, instance.name, "gets what you type")
