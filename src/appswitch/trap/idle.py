"""Lets a worker that was started on demand report that it could exit.

It saves its round-robin positions for its successor. Otherwise occasional clients would always get the first instance.
"""

import json
from contextlib import suppress
from pathlib import Path

from appswitch.control.channel import messages
from appswitch.linux.events.timers import Timer
from appswitch.trap.supervisor_link import SupervisorLink
from appswitch.trap.worker import Worker

#: Seconds without a program before the report, so that a series of short programs starts only one worker.
IDLE_AFTER = 10.0


class IdleReport:
    """Reports idleness to the supervisor. The supervisor decides, because a new program may be on its way."""

    def __init__(self, worker: Worker, supervisor: SupervisorLink) -> None:
        self._worker, self._supervisor = worker, supervisor
        self._timer = Timer(worker.events, self._check)
        self._turns = Path(worker.settings.turns)
        with suppress(OSError, ValueError):  # this is the first worker, or the disk was full
            for vip, port, turn in json.loads(self._turns.read_bytes()):
                worker.balancer.turns[bytes.fromhex(vip), port] = turn

    def programs_changed(self) -> None:
        if self._worker.programs:
            self._timer.cancel()
        elif self._worker.settings.on_demand:
            self._timer.start(IDLE_AFTER)

    def _check(self) -> None:
        worker = self._worker
        # Connections can outlive their programs: they may wait for queue space, for data or for their addresses
        # (`late_carriers`), or belong to another program by now.
        has_waiters = worker.backlog_waiters or worker.listeners.real_ports.lingering.may_have_waiting_clients()
        if has_waiters or worker.deferred or worker.receiver.late_carriers or worker.accepted.tracks_exited():
            self._timer.start(IDLE_AFTER)
        else:
            turns = [(vip.hex(), port, turn) for (vip, port), turn in worker.balancer.turns.items()]
            with suppress(OSError):
                self._turns.write_text(json.dumps(turns))
            self._supervisor.send(messages.Idle())
