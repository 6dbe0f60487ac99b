"""Carries out `--leftovers`: ends the processes that a sandbox's command has left behind.

A process gets SIGTERM, and SIGKILL after one second, or after 0.2 seconds while one has the terminal open. Other
programs of the same name are not touched.
"""

import _signal  # type: ignore[import-not-found]  # the part of `signal` that needs no other import
import os
import time
lazy from collections.abc import Callable

from appswitch.features.sandbox.monitor.processes import LiveProcess, SandboxProcesses
from appswitch.features.sandbox.monitor.terminal import Terminal
from appswitch.model.sandbox.reports import name_some
from appswitch.text import diagnostics

#: Seconds from SIGTERM to SIGKILL. The shorter time applies while a process could read what the user types.
_GRACE_PERIOD = 1.0
_TERMINAL_GRACE_PERIOD = 0.2
#: Seconds for which SIGKILL is repeated.
_KILL_TIMEOUT = 5.0
#: Seconds that a new daemon gets to close the terminal. The longer time applies while it is busy.
_DETACH_TIME = 0.1
_BUSY_DETACH_TIME = 1.0
_POLL_INTERVAL = 0.02
_ALL_PROCESSES = -1


class Leftovers:
    """The processes that remain in one sandbox. Each public method returns messages for the user."""

    def __init__(self, processes: SandboxProcesses, terminal: Terminal) -> None:
        self._processes = processes
        self._terminal = terminal

    def stop_all(self, *, signals_are_scoped: bool) -> list[str]:
        """End all processes. `signals_are_scoped` means that Landlock lets this process signal none but those."""
        try:
            self._terminate(self._processes.scan)
        finally:
            if signals_are_scoped:
                _kill_whole_scope()
        return self._kill(self._processes.scan)

    def stop_readers(self) -> list[str]:
        """End the processes whose standard input is the terminal, and warn of others that have it open."""
        if not self._terminal.exists or not self._await_daemons():
            return []
        messages = []
        if readers := self._terminate(self._readers):
            messages = self._kill(self._readers) or [
                f"ended {name_some(readers)}, which the command left behind with your terminal as input: to let such "
                "processes run, add --leftovers keep"
            ]
        if holders := self._holders():
            warning = (
                f"the command left behind {name_some(holders)}, which can still read what you type in this terminal: "
                "use `kill`, and add --leftovers stop next time"
            )
            messages.append(diagnostics.warning(warning))
        return messages

    def _readers(self) -> list[LiveProcess]:
        return list(filter(self._terminal.is_input_of, self._processes.scan()))

    def _holders(self) -> list[LiveProcess]:
        return list(filter(self._terminal.is_open_in, self._processes.scan()))

    def _await_daemons(self) -> bool:
        """Let processes that have just started redirect their descriptors. Return whether any keeps the terminal."""
        started = time.monotonic()
        while holders := self._holders() or self._holders():  # one scan can miss a process that forks and exits
            is_busy = any(process.is_running for process in holders)
            if time.monotonic() - started >= (_BUSY_DETACH_TIME if is_busy else _DETACH_TIME):
                return True
            time.sleep(_POLL_INTERVAL)
        return False

    def _terminate(self, select: Callable[[], list[LiveProcess]]) -> list[LiveProcess]:
        """Send SIGTERM to the selected processes, wait for them for the grace period, and return them."""
        started = time.monotonic()
        selected = remaining = select()
        for process in selected:
            self._processes.send(process, _signal.SIGTERM)
            self._processes.send(process, _signal.SIGCONT)
        while remaining:
            can_read = any(map(self._terminal.is_open_in, remaining))
            if time.monotonic() - started >= (_TERMINAL_GRACE_PERIOD if can_read else _GRACE_PERIOD):
                break
            time.sleep(_POLL_INTERVAL)
            remaining = select()
        return selected

    def _kill(self, select: Callable[[], list[LiveProcess]]) -> list[str]:
        """Send SIGKILL until no selected process is left. Return a warning if that times out."""
        deadline = time.monotonic() + _KILL_TIMEOUT
        while remaining := select():
            for process in remaining:
                self._processes.send(process, _signal.SIGKILL)
            if time.monotonic() >= deadline:
                warning = f"SIGKILL has not ended {name_some(remaining)} in the sandbox: close this terminal"
                return [diagnostics.warning(warning)]
            time.sleep(_POLL_INTERVAL)
        return []


def _kill_whole_scope() -> None:
    """Kill every process that this one may signal. Unlike a search of /proc, this is atomic: no fork escapes it."""
    try:
        os.kill(_ALL_PROCESSES, _signal.SIGKILL)
    except ProcessLookupError, PermissionError:
        pass  # none is left
