"""Starts the processes of parts with the input that each should have, and passes on what the user types."""

import subprocess
from collections.abc import Callable, Collection, Sequence

from appswitch.app.file.document import ONCE
from appswitch.app.plan import Invocation, Part, Plan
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

    def start(
        self,
        plan: Plan,
        part: Part,
        arguments: Sequence[str],
        launch: Invocation,
        on_lines: Callable[[list[str]], None],
        on_change: Callable[[], None],
    ) -> PartProcess:
        """Start a process of a part of `plan`. Raises OSError."""
        stdin = subprocess.DEVNULL if part.kind == ONCE else subprocess.PIPE
        return PartProcess(
            self._loop, arguments, launch.folder, launch.env, stdin=stdin, on_lines=on_lines, on_change=on_change
        )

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
        if not instance.child.write_input(data):
            self._report(instance.part.key, instance.name, "warning: it does not read its input, so a line was dropped")
        elif data.strip() and len(ranks) > 1 and instance is not self._input_receiver:
            self._input_receiver = instance
            self._report(instance.part.key, instance.name, "gets what you type")
