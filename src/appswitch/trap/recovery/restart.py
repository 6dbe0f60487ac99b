"""Saves a worker's state when it exits, and restores each program's state in the worker that replaces it.

A *placeholder* is a socket that stays in SYN_SENT while the worker connects another.
"""

import json
import os
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain

from appswitch.table.connections.ends import TCP
from appswitch.trap.answering import new_descriptors
from appswitch.trap.calls import landlock
from appswitch.trap.events import NOBODY
from appswitch.trap.extension import WorkerExtension
from appswitch.trap.inbound.arrivals import Arrivals
from appswitch.trap.inbound.published_arrivals import PublishedPorts
from appswitch.trap.inspection import accepted_sockets
from appswitch.trap.program import TrappedProgram
from appswitch.trap.recovery import handover, inheritance, open_calls, pending_connects
from appswitch.trap.recovery.touched_log import TouchedLog
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker


class Recovery:
    """Holds what the previous worker has left, until the programs that it belongs to are attached."""

    def __init__(
        self,
        worker: Worker,
        supervisor: SupervisorLink,
        arrivals: Arrivals,
        published: PublishedPorts,
        extensions: Sequence[WorkerExtension],
    ) -> None:
        self._worker = worker
        self._supervisor = supervisor
        self._arrivals = arrivals
        self._published = published
        self._extensions = extensions
        self._call_state = _CallState.inherit(worker)
        self._touched = TouchedLog(worker.settings.touched, worker.programs, worker.table.program)
        #: The descriptors that the supervisor held for the previous worker, by program and key.
        self._stored: dict[int, dict[str, list[int]]] = {}
        #: The placeholders that the previous worker left connecting.
        self._placeholders = pending_connects.left_over(worker)
        #: The cookies of the local TCP connections that the previous worker accepted, by program.
        self._accepted_before: dict[int, list[int]] = {}
        for end in worker.ends:
            if end.server and end.kind == TCP:
                self._accepted_before.setdefault(end.program, []).append(end.cookie)

    def save(self) -> None:
        """Pass on what is not stored at every change. Call this just before the process exits."""
        worker = self._worker
        events = worker.events
        for connect in list(worker.background.values()):
            events.guard(connect.prepare_for_restart)
        events.send_answers()
        self.save_connections()
        events.guard(self._call_state.save)

    def save_connections(self) -> None:
        """Pass on the connections that have not been delivered."""
        worker = self._worker
        worker.events.guard(handover.save, worker, self._supervisor, self._arrivals, self._published, self._extensions)

    def save_without_successor(self) -> None:
        """Like `save_connections`, when the ports of the host are closing, and nobody will route their clients."""
        worker = self._worker
        worker.events.guard(self._arrivals.take_all, worker)
        worker.events.guard(self._published.take_all, worker)
        for extension in self._extensions:
            worker.events.guard(extension.stop_routing)
        self.save_connections()

    def keep(self, number: int, key: str, fds: list[int]) -> None:
        """Take ownership of stored descriptors, which the supervisor sends ahead of their program or listener.

        Those of no program are undelivered connections, and follow the programs.
        """
        if number == NOBODY:
            self._resume(handover.take(self._supervisor, {key: fds}))
        else:
            self._stored.setdefault(number, {})[key] = fds

    def _resume(self, undelivered: list[tuple[int, bytes]]) -> None:
        for fd, data in undelivered:
            self._worker.events.guard(handover.resume, self._worker, self._arrivals, self._extensions, fd, data)

    def discard(self, number: int) -> None:
        """Close a program's stored descriptors, such as those of a listener that it has not lived to adopt."""
        for fd in chain.from_iterable(self._stored.pop(number, {}).values()):
            os.close(fd)

    def attach(self, program: TrappedProgram, *, again: bool) -> None:
        """Restore what is stored for a program. `again` says that an earlier worker has served it."""
        self._touched.attach(program)
        if again:
            self._recover(program)
        elif program.number in self._stored:  # it has inherited listeners
            self.adopt_listeners(program)

    def adopt_listeners(self, program: TrappedProgram, passed: int = 0) -> None:
        """Serve the listeners that the supervisor has moved to a program. A running one is `passed` one, by cookie."""
        self._recover_listeners(program, self._stored.pop(program.number, {}), passed)

    def _recover(self, program: TrappedProgram) -> None:
        """Restore a program's connections and listeners."""
        worker = self._worker
        events = worker.events
        program.is_recovered = True
        program.epolls.on_create()  # only the previous worker saw its epoll_create() calls
        program.epolls.records.forget()
        stored = self._stored.pop(program.number, {})
        landlock.recover(program, stored)
        program.hostname_ports.recover(stored)
        self._recover_ends(program, stored)
        self._call_state.restore(program)
        undelivered = handover.take(self._supervisor, stored)
        self._recover_listeners(program, stored)
        worker.retag(program, program.identity.tags)  # the previous worker may have missed new tags
        events.guard(pending_connects.recover, worker, program, self._placeholders)
        self._resume(undelivered)
        new_descriptors.recover(worker, program)
        unanswered = worker.pending.left_over(program.number)
        if not program.waits_killably:  # otherwise its generator has the calls themselves
            open_calls.restart_when_blocked(events, unanswered)
            if program.generator.has_unanswered():
                # The previous worker died before it could record this call's thread.
                open_calls.restart(events, program.threads())

    def _recover_listeners(self, program: TrappedProgram, stored: dict[str, list[int]], passed: int = 0) -> None:
        for extension in self._extensions:
            extension.recover(program, stored)
        self._worker.listeners.recover(program, stored, passed)
        for extension in self._extensions:
            extension.listeners_recovered(program)

    def _recover_ends(self, program: TrappedProgram, stored: dict[str, list[int]]) -> None:
        worker = self._worker
        if fds := stored.pop(accepted_sockets.key_of(program.number), None):
            worker.accepted.resume(program, *fds)
        else:
            worker.accepted.untracked.update(self._accepted_before.get(program.number, ()))
        self._accepted_before.pop(program.number, None)
        if fds := stored.pop(inheritance.key_of(program.number), None):
            ends, threads, touched = inheritance.read(*fds)
            for cookie, level, name in touched:
                program.touch(cookie, level, name)
            for end in ends:
                if end.server and end.kind == TCP and program.accepted < 0:
                    worker.accepted.untracked.add(end.cookie)
                if worker.ends.get(end.cookie) is None:
                    worker.ends.add(end)
                    worker.bound_clients.add(end)
                    if end.server:
                        worker.ends.by_names[end.names] = max(end.cookie, worker.ends.by_names.get(end.names, 0))
                    worker.ends.persist_closed(end.cookie, end.closed)
            if not program.waits_killably:
                open_calls.restart(worker.events, threads)
            self._supervisor.forget(inheritance.key_of(program.number))


class _CallState:
    """Passes to the next worker what decides the results of later calls, and is too costly to store at every change.

    It has the deadlines of blocked calls and suspended connects, and the sockets whose repeated connect() must fail. A
    worker writes the file when it exits in order, and its successor reads it once. Sockets are identified by SO_COOKIE.
    """

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._path = f"{worker.settings.run_dir}/state/calls-{worker.settings.index}"
        #: The cookies of the sockets whose connect() must fail, by the number of a program that is not restored yet.
        self._refused: dict[str, list[int]] = {}

    @classmethod
    def inherit(cls, worker: Worker) -> _CallState:
        """Give a new worker the state that its predecessor has saved, if any, and remove the file."""
        call_state = cls(worker)
        call_state._load()
        return call_state

    def _load(self) -> None:
        worker = self._worker
        with suppress(OSError, ValueError), open(self._path, encoding="ascii") as file:
            os.unlink(self._path)
            state = json.load(file)
            self._refused = state["refused"]
            worker.pending.inherited_deadlines = {(tid, cookie): at for tid, cookie, at in state["deadlines"]}
            for end in filter(None, map(worker.ends.get, state["reported"])):
                end.in_progress = False
            worker.has_inherited_suspensions = "holds" in state
            for cookie, fault_id, until in state.get("holds", ()):
                if until > time.monotonic():
                    worker.fault_suspensions[cookie] = fault_id, until

    def restore(self, program: TrappedProgram) -> None:
        program.refused.update(dict.fromkeys(self._refused.pop(str(program.number), ())))

    def save(self) -> None:
        worker = self._worker
        state = {
            "deadlines": worker.pending.deadlines(),
            "holds": [(cookie, *suspension) for cookie, suspension in worker.fault_suspensions.items()],
            "refused": {number: list(each.refused) for number, each in worker.programs.items() if each.refused},
            "reported": [end.cookie for end in worker.ends if not (end.server or end.in_progress)],
        }
        with suppress(OSError), open(self._path, "w", encoding="ascii") as file:  # the disk may be full
            file.write(json.dumps(state))
