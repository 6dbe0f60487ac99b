"""Runs *markers*: idle programs that only hold a name, to tell other hosts that a part without a listener is ready.

A *part* is one entry of app.toml. `copy_digest` identifies the running application.
"""

import subprocess
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field

from appswitch.app.command import run_arguments
from appswitch.app.options import of_identity
from appswitch.app.runner.part_process import PartProcess
from appswitch.app.runner.stopper import Stopper, StopRequest
from appswitch.control.paths import RunDir
from appswitch.linux.events.event_loop import EventLoop
from appswitch.model.apps import app_tags

#: A marker's command. It exits with the runner, because its stdin is then closed.
_COMMAND = ("/bin/sh", "-c", "read -r _", "appswitch-app-marker")
#: Seconds. A marker that exits sooner than this would fail again, so it is not restarted.
_MIN_LIFETIME = 1.0


@dataclass(eq=False)
class Markers:
    """The markers of one runner. `report` logs a message; it takes a part's key, an instance's name and the text."""

    _loop: EventLoop
    _run_dir: RunDir
    _copy_digest: str
    _stopper: Stopper
    _report: Callable[[str, str, str], None]
    _on_exit: Callable[[], None]
    running: dict[str, PartProcess] = field(default_factory=dict)
    _failed: set[str] = field(default_factory=set)

    def update(self, wanted: Mapping[str, str], env: Mapping[str, str]) -> None:
        """Start and stop markers to match `wanted`, which maps each marker's name to the key of its part."""
        for name, child in list(self.running.items()):
            if child.exit_code is not None and time.monotonic() - child.started_at < _MIN_LIFETIME:
                self._failed.add(name)
            if name not in wanted or child.exit_code is not None:
                self._stop(name)
        for name in wanted.keys() - self.running.keys() - self._failed:
            self._start(name, wanted[name], env)

    def retry(self, known_pids: Collection[int]) -> None:
        """Make the next `update` replace the markers that failed or whose pid the switch no longer knows."""
        self._failed.clear()
        for name, child in list(self.running.items()):
            if child.pid not in known_pids and time.monotonic() - child.started_at >= _MIN_LIFETIME:
                self._stop(name)

    def _stop(self, name: str) -> None:
        request = StopRequest(key="", name=None, needs=(), is_cleanup=True)
        self._stopper.stops[self.running.pop(name)] = request

    def _start(self, name: str, key: str, env: Mapping[str, str]) -> None:
        def warn(lines: list[str]) -> None:
            self._report(key, key, f"warning: other hosts may not see the name {name}: {' '.join(lines)}")

        options = of_identity(name, self._copy_digest).with_tag(app_tags.MANAGED)
        arguments = run_arguments(self._run_dir, options.arguments(), _COMMAND)
        try:
            self.running[name] = PartProcess(
                self._loop, arguments, "/", env, stdin=subprocess.PIPE, on_lines=warn, on_change=self._on_exit
            )
        except OSError as error:
            self._failed.add(name)
            warn([str(error.strerror)])
