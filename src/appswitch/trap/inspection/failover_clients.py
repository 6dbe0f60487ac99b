"""Finds out which processes of a program get a placeholder while a connect may still fail over.

`model.routing.client_kinds` has the reasons. An unknown executable gets one once it was seen to read SO_ERROR.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from appswitch.limits.bounded_dict import BoundedDict
from appswitch.linux.process import image
from appswitch.model.routing.client_kinds import ClientKind, classify

#: Seconds after which a process is examined again, because it may have loaded a library or executed another program.
_RECHECK_INTERVAL = 5.0
_MAX_CACHED = 1024


class _Process(NamedTuple):
    executable: str
    kind: ClientKind
    valid_until: float


class FailoverClients:
    def __init__(self) -> None:
        #: The time until which each process needs no placeholder. The compiled core asks Python about any other.
        self.direct_until: Final = BoundedDict[int, float](_MAX_CACHED)
        self._processes = BoundedDict[int, _Process](_MAX_CACHED)
        #: Whether the processes with an executable and a kind read SO_ERROR, as far as that has been observed.
        self._reads_error = BoundedDict[tuple[str, ClientKind], bool](_MAX_CACHED)

    def needs_placeholder(self, pid: int) -> bool:
        process = self._processes.get(pid)
        if process is None or time.monotonic() >= process.valid_until:
            process = self._processes[pid] = _examine(pid)
        if self._reads_error.get((process.executable, process.kind), process.kind is ClientKind.STRICT):
            return True
        self.direct_until[pid] = process.valid_until
        return False

    def on_error_read(self, pid: int) -> None:
        """Record that a process has read the result of a connect before it used the socket."""
        process = self._processes.get(pid)
        if process is not None and process.kind is ClientKind.UNKNOWN:
            key = process.executable, process.kind
            if key not in self._reads_error:
                self._reads_error[key] = True
                self.direct_until.clear()

    def on_placeholder_used(self, pid: int) -> None:
        """Record that a process has used a placeholder without asking, so that its like get no further one."""
        if (process := self._processes.get(pid)) is not None:
            self._reads_error[process.executable, process.kind] = False


def _examine(pid: int) -> _Process:
    executable, memory_map, first_page = image.read(pid)
    return _Process(executable, classify(executable, memory_map, first_page), time.monotonic() + _RECHECK_INTERVAL)
