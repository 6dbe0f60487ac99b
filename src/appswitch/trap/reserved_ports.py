"""Tracks the native sockets that reserve listeners' ports in a program's namespace.

A listener's native socket is the TCP socket that the program bound. The supervisor holds a copy for the next worker.
"""

from __future__ import annotations

from collections.abc import Callable

from appswitch.linux.seccomp import Call
from appswitch.peer.listening import PersistentWindows
from appswitch.trap.events import Events
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.waiting_calls import PendingCalls


class ReservedPorts:
    """Tracks the supervisor's copies, because a port is free only when the supervisor has also closed its copy."""

    def __init__(self, events: Events, pending: PendingCalls, supervisor: SupervisorLink) -> None:
        self._events = events
        self._pending = pending
        self._supervisor = supervisor
        supervisor.set_events(events)
        #: Closed listeners whose copies the supervisor still holds, by key: (program, port, waiting callbacks).
        self._closing: dict[str, tuple[int, int, list[Callable[[], None]]]] = {}

    def store(self, program: TrappedProgram, listener: Listener) -> None:
        """Give the supervisor a listener's native socket and, in a cluster, the socket that other hosts connect to."""
        assert program.number == listener.program
        self.store_again(listener)

    def store_again(self, listener: Listener) -> None:
        """Send the copies again, after that second socket or its replay-protection state (`windows`) has changed."""
        fds, windows = [listener.native], listener.windows
        if isinstance(windows, PersistentWindows):
            fds += [listener.real, windows.fd]
        self._supervisor.store(key_of(listener.cookie), listener.program, fds)
        if isinstance(windows, PersistentWindows):
            windows.close_fd()

    def forget(self, key: str, program: int, port: int) -> None:
        """Ask the supervisor to close its copies of the native socket that holds this port."""
        self._closing[key] = (program, port, [])
        self._supervisor.forget(key)

    def forgotten(self, key: str) -> None:
        """Resume the calls that waited for the supervisor to close the copies under this key."""
        closing = self._closing.pop(key, None)
        if closing is not None:
            for resume in closing[2]:
                self._events.guard(resume)

    def is_held(self, program: TrappedProgram, port: int) -> bool:
        """Return whether the copy of a closed listener still holds this port of the program."""
        return bool(self._closing_at(program, port))

    def when_free(self, program: TrappedProgram, port: int, call: Call, resume: Callable[[], object]) -> None:
        """Resume a call once no copy of a closed listener holds this port. Usually that is immediately."""
        holding = self._closing_at(program, port)
        if not holding:
            resume()
            return
        waiting = self._pending.park(program, call)
        holding[-1][2].append(lambda: waiting.resume(resume))

    def _closing_at(self, program: TrappedProgram, port: int) -> list[tuple[int, int, list[Callable[[], None]]]]:
        return [closing for closing in self._closing.values() if closing[:2] == (program.number, port)]


def key_of(cookie: int) -> str:
    """Return the key under which the supervisor stores a listener's native socket."""
    return f"native-{cookie}"
