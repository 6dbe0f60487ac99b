"""Markers: programs that do nothing but hold a name, which all hosts of the cluster see."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping

from appswitch.app.command import run_command
from appswitch.app.plan import MANAGED_OPTION, identity_options
from appswitch.app.process_tree import STOP_TIMEOUT
from appswitch.app.runner.child import Child
from appswitch.app.runner.stopper import Stop, Stopper
from appswitch.control.paths import RunDir
from appswitch.linux.event_loop import EventLoop

#: It ends when the runner does, which closes its input.
_COMMAND = ("/bin/sh", "-c", "read -r _", "appswitch-app-marker")
#: Seconds. One that exits sooner than this after its start would fail again.
_MIN_LIFETIME = 1.0


class Markers:
    """`note` gets a key, a name and a text."""

    def __init__(
        self,
        loop: EventLoop,
        run_dir: RunDir,
        copy: str,
        stopper: Stopper,
        note: Callable[[str, str, str], None],
        on_exit: Callable[[], None],
    ) -> None:
        self._loop, self._run_dir, self._copy, self._stopper = loop, run_dir, copy, stopper
        self._note, self._on_exit = note, on_exit
        self.running: dict[str, Child] = {}
        self._failed: set[str] = set()

    def update(self, wanted: Mapping[str, str], env: Mapping[str, str]) -> None:
        """`wanted`: their names, each with the key of its part."""
        for name, child in list(self.running.items()):
            if child.code is not None and time.monotonic() - child.started < _MIN_LIFETIME:
                self._failed.add(name)
            if name not in wanted or child.code is not None:
                self._stop(name)
        for name in wanted.keys() - self.running.keys() - self._failed:
            self._start(name, wanted[name], env)

    def retry(self, known: Collection[int]) -> None:
        """Have the next `update` replace those that failed or have lost their switch. `known`: its programs' pids."""
        self._failed.clear()
        for name, child in list(self.running.items()):
            if child.pid not in known and time.monotonic() - child.started >= _MIN_LIFETIME:
                self._stop(name)

    def _stop(self, name: str) -> None:
        self._stopper.stops[self.running.pop(name)] = Stop("", None, (), STOP_TIMEOUT, is_cleanup=True)

    def _start(self, name: str, key: str, env: Mapping[str, str]) -> None:
        def warn(lines: list[str]) -> None:
            self._note(key, key, f"warning: other hosts may not see the name {name}: {' '.join(lines)}")

        argv = run_command(self._run_dir, [*identity_options(name, self._copy), MANAGED_OPTION], _COMMAND)
        try:
            self.running[name] = Child(
                self._loop, argv, "/", env, open_stdin=True, on_lines=warn, on_exit=self._on_exit
            )
        except OSError as error:
            self._failed.add(name)
            warn([str(error.strerror)])
