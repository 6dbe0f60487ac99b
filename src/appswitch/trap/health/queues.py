"""Samples the accept queues of a worker's listeners, and marks slow or stalled ones in the service table.

`model.serving.accept_queue` decides the state. The first sample is taken about a second after a trapped call, when the
worker sweeps its listeners. More follow only while a state can change just because time passes.
"""

import logging
import time

from appswitch.linux.sockets import sock_diag
from appswitch.model.address import unpack
from appswitch.model.marks import Mark, queue_cause
from appswitch.model.service import TCP, Service
from appswitch.model.serving.accept_queue import REASONS, SAMPLE_INTERVAL, AcceptQueue
from appswitch.model.states import STALLED, UP
from appswitch.table import changes
from appswitch.trap.events import NOBODY
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

#: The name of the channel on which workers wake each other to take a sample.
_CHANNEL = "queues"
#: The maximum number of state changes written for one sample. The rest follow with the next.
_MAX_WRITES = 32


class QueueSampler:
    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._tracked: dict[int, tuple[Service, AcceptQueue]] = {}  # by the listener's SO_COOKIE
        self._sampling = False
        self._wake_ups = changes.Watcher(worker.settings.table, _CHANNEL)
        worker.events.watch(self._wake_ups.fd, self._on_wake_up)
        worker.listeners.on_sweep.append(self._on_sweep)

    def recover(self, program: TrappedProgram) -> None:
        """Load the states that the previous worker marked for a program."""
        table = self._worker.table
        if marks := table.marks.of(program.number):
            for row in table.services(program.number, TCP):
                if (mark := marks.get(queue_cause(row.instance))) is not None:
                    # A stalled queue starts with a length of 1, or the next sample would count it as having advanced.
                    self._tracked[row.cookie] = row, AcceptQueue(mark.state, length=int(mark.state == STALLED))

    def _on_sweep(self) -> None:
        if self._worker.is_only_worker:
            self._start_sampling()
        elif self._tracked or self._lengths():  # our clients may be waiting for a listener whose worker is idle
            changes.wake(self._worker.settings.table, _CHANNEL)

    def _on_wake_up(self, _: int) -> None:
        self._wake_ups.clear()
        self._start_sampling()

    def _start_sampling(self) -> None:
        if not self._sampling:
            self._sample()

    def _lengths(self) -> dict[int, int] | None:
        try:
            return sock_diag.unix_queues(self._worker.diag)
        except OSError:
            return None

    def _sample(self) -> None:
        self._sampling = False
        lengths, now, writes_left = self._lengths(), time.monotonic(), _MAX_WRITES
        if lengths is None:
            return  # the next sweep retries
        for cookie in lengths.keys() | self._tracked.keys():
            if (listener := self._worker.listeners.get(cookie)) is not None:
                self._tracked.setdefault(cookie, (listener.row, AcceptQueue()))
            elif cookie not in self._tracked:
                continue
            row, previous = self._tracked[cookie]
            if listener is not None and listener.program != row.program:  # it has passed to a successor
                row, previous = listener.row, AcceptQueue()
            queue = previous.after(lengths.get(cookie, 0), listener.accepts, now) if listener else AcceptQueue()
            if queue.state != previous.state:
                writes_left -= 1
                if writes_left < 0 or not self._mark(row, queue.state):
                    continue
                if listener is not None:
                    _log_state(row, queue.state)
            if queue.state == UP and queue.settled:
                del self._tracked[cookie]
            else:
                self._tracked[cookie] = row, queue
        if writes_left < 0 or not all(queue.settled for _, queue in self._tracked.values()):
            self._sampling = True
            self._worker.events.call_at(now + SAMPLE_INTERVAL, self._worker.events.owned_by(NOBODY, self._sample))

    def _mark(self, row: Service, state: str) -> bool:
        mark = None if state == UP else Mark(state, REASONS[state])
        try:
            self._worker.table.marks.put([row.program], queue_cause(row.instance), mark)
        except OSError as error:
            self._worker.table_failed(error)
            return False
        return True


def _log_state(row: Service, state: str) -> None:
    label = f"{row.label or unpack(row.vip)}:{row.port} of program {row.program}"
    if state == UP:
        log.info("%s is accepting connections promptly again", label)
    else:
        log.warning("%s is %s: %s", label, state, REASONS[state])
