"""Tracks the native sockets that reserve listeners' ports in a program's namespace.

A listener's native socket is the TCP socket that the program bound. The supervisor holds a copy for the next worker.
"""

import logging
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack
from typing import NamedTuple

from appswitch.linux import libc
from appswitch.linux.isolation import other_namespace
from appswitch.linux.sockets import wrapped
from appswitch.linux.sockets.view import View, view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.peer.listening import PersistentWindows
from appswitch.trap.addresses.link_local import encode_name
from appswitch.trap.answering.waiting_calls import PendingCalls
from appswitch.trap.events import Events
from appswitch.trap.program import TrappedProgram
from appswitch.trap.sockets import Listener, apply_options, temporary_option
from appswitch.trap.supervisor_link import SupervisorLink

log = logging.getLogger("appswitch.worker")

KEY_PREFIX = "native-"


class _Closing(NamedTuple):
    """A closed listener whose copy the supervisor still holds, with the callbacks that wait for its port."""

    program: int
    port: int
    waiters: list[Callable[[], None]]


class ReservedPorts:
    """Tracks the supervisor's copies, because a port is free only when the supervisor has also closed its copy."""

    def __init__(self, events: Events, pending: PendingCalls, supervisor: SupervisorLink) -> None:
        self._events = events
        self._pending = pending
        self._supervisor = supervisor
        supervisor.set_events(events)
        self._closing: dict[str, _Closing] = {}

    def store(self, listener: Listener) -> None:
        """Give the supervisor the native socket; in a cluster also the port for other hosts, and its replay state."""
        fds, windows = [listener.native], listener.windows
        if isinstance(windows, PersistentWindows):
            fds += [listener.real_port_fd, windows.fd]
        with ExitStack() as stack:
            if listener.is_stored_wrapped:
                fds[0] = stack.enter_context(wrapped.temporary_wrapper(listener.native))
            self._supervisor.store(key_of(listener.cookie), listener.program, fds)
        if isinstance(windows, PersistentWindows):
            windows.close_fd()

    def move_into(self, program: TrappedProgram, listener: Listener) -> None:
        """Reserve the port of a listener that another program has created in this program's namespace instead."""
        if listener.native >= 0 and program.owns(view(listener.native)):
            return
        listener.holder = 0, -1  # that process is the other program's
        try:
            with other_namespace.socket_beside(program.diag.fileno(), listener.family) as native:
                reserve_with(native, program, listener)
                if listener.native >= 0:
                    os.close(listener.native)
                listener.native = native.detach()
        except OSError as error:  # for example, the program has bound another socket to the port
            log.info("port %d is not reserved in program %d: %s", listener.name[1], program.number, error)
        else:
            self.store(listener)

    def forget(self, key: str, program: int, port: int) -> None:
        """Ask the supervisor to close its copies of the native socket that holds this port."""
        self._closing[key] = _Closing(program, port, [])
        self._supervisor.forget(key)

    def forgotten(self, key: str) -> None:
        """Resume the calls that waited for the supervisor to close the copies under this key."""
        if (closing := self._closing.pop(key, None)) is not None:
            for resume in closing.waiters:
                self._events.guard(resume)

    def is_reserved(self, program: TrappedProgram, port: int) -> bool:
        """Return whether the copy of a closed listener still holds this port of the program."""
        return bool(self._closing_at(program, port))

    def when_free(self, program: TrappedProgram, port: int, call: Call, resume: Callable[[], object]) -> None:
        """Resume a call once no copy of a closed listener holds this port. Usually that is immediately."""
        if not (at_port := self._closing_at(program, port)):
            resume()
            return
        waiting = self._pending.park(program, call)
        at_port[-1].waiters.append(lambda: waiting.resume(resume))

    def _closing_at(self, program: TrappedProgram, port: int) -> list[_Closing]:
        # A container's port may be held for a sibling that has exited. Waiting for a stranger's does no harm.
        at_port = (item for item in self._closing.values() if item.port == port)
        return [item for item in at_port if item.program == program.number or program.container is not None]


def reserve_with(native: View, program: TrappedProgram, listener: Listener) -> None:
    """Make a new socket of the program's namespace listen at a listener's address, with its options. Raises OSError."""
    apply_options(native, listener.options)
    for level, name, value in listener.inherited:
        native.setsockopt(level, name, value)
    if listener.family == socket.AF_INET6:
        native.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not listener.row.dual)
    address = encode_name(program, None, listener.family, listener.name)
    with temporary_option(native, socket.SOL_SOCKET, socket.SO_REUSEADDR, (1).to_bytes(4, "little")):
        libc.call("bind", native.fileno(), address, len(address))
        native.listen(1)


def key_of(cookie: int) -> str:
    """Return the key under which the supervisor stores a listener's native socket."""
    return f"{KEY_PREFIX}{cookie}"


def cookie_in(key: str) -> int:
    """Return the listener's SO_COOKIE in a result of `key_of`."""
    return int(key.rpartition("-")[2])
