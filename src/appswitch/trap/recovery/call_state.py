"""Passes to the next worker what decides the results of later calls, and is too costly to store at every change.

A worker writes the file when it exits in order, and its successor reads it once. Sockets are identified by SO_COOKIE.
"""

import json
import os
import time
from contextlib import suppress

from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker


class CallState:
    """Has the deadlines of blocked calls and suspended connects, and the sockets whose repeated connect() must fail."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._path = f"{worker.settings.run_dir}/state/calls-{worker.settings.index}"
        self._refused: dict[str, list[int]] = {}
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
