"""The ways to ask a program how it is. Nothing here waits.

`begin` asks; `read` takes what has come; `end` lets go. A probe reports why it has failed, or "".
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress

from appswitch.launch.check_runner import REQUEST, RESULT
from appswitch.linux.view import view
from appswitch.model.address import is_any, loopback_like
from appswitch.model.health import HTTP, Check, http_failure, http_request
from appswitch.model.service import TCP, Service
from appswitch.peer import handoff, tcp
from appswitch.table.ends import INGRESS, UNIX
from appswitch.trap import options
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

Report = Callable[[str], None]

_AT_ONCE = int(socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
#: Bytes of an answer within which its status must come, and that are read at all.
_HEAD_MOST, _ANSWER_MOST = 4096, 1 << 20
#: Listeners that one probe tries; all but the last have turned out closed.
_TRIES = 8
_NO_RUNNER = "the process that runs the command (appswitch-check) has exited: restart the program"


class CommandProbe:
    """Has launch.check_runner run the command. Its socket came from a client: it may block, and say anything."""

    missing = "the command did not finish"

    def __init__(self, worker: Worker, check: Check, runner: int, report: Report) -> None:
        self._events, self._check, self._runner, self._report = worker.events, check, runner, report
        self._number = self._handle = self._unasked = 0

    def begin(self) -> None:
        if self._runner < 0:
            self._report(_NO_RUNNER)
            return
        self._number, self._unasked = time.monotonic_ns(), 0
        self._handle = self._events.watch(self._runner, lambda _: self.read())
        with suppress(OSError):  # reading tells of its end, the time-out of a full socket
            view(self._runner).send(REQUEST.pack(self._number, self._check.timeout), _AT_ONCE)

    def read(self) -> None:
        try:
            data = view(self._runner).recv(RESULT.size, _AT_ONCE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        failure = _NO_RUNNER
        if len(data) == RESULT.size and self._unasked < _TRIES:
            number, code = RESULT.unpack(data)
            if number != self._number:
                self._unasked += 1
                return
            failure = f"the command {'exited with' if code > 0 else 'got signal'} {abs(code)}" if code else ""
        self.end()
        self._report(failure)

    def end(self) -> None:
        self._events.unwatch(self._runner, self._handle)


class ConnectionProbe:
    """Puts a connection into the queue of the program's own listener: neither policy nor balancing has a say."""

    def __init__(self, worker: Worker, program: TrappedProgram, check: Check, report: Report) -> None:
        self._worker, self._program, self._check, self._report = worker, program, check, report
        self.missing = "it did not answer" if check.kind == HTTP else "it did not accept"
        self._open = ExitStack()
        self._watched: socket.socket | None = None
        self._handle = self._received = 0
        self._head = b""

    def begin(self) -> None:
        worker, port = self._worker, self._check.port
        rows = [row for row in worker.table.services(self._program.number, TCP) if port in (0, row.port)]
        for row in sorted(rows, key=lambda row: (row.own_only, row.port))[:_TRIES]:
            try:
                carrier = socket.socket(fileno=handoff.open_carrier(row.listener).detach())
                self._connect(row, self._open.enter_context(carrier))
            except BlockingIOError:
                self._report(f"the queue of port {row.port} is full")
            except (ConnectionError, FileNotFoundError):
                worker.listeners.refused(row)
                continue
            return
        self._report(f"it does not listen on port {port}" if port else "it listens on no TCP port")

    def _connect(self, row: Service, carrier: socket.socket) -> None:
        kind, ours, theirs = self._pair(row)
        self._open.enter_context(ours)
        address = loopback_like(row.bound) if is_any(row.bound) else row.bound
        note = handoff.Note(kind, address, self._worker.source_ports.next(address), address, row.port)
        with theirs, closing(carrier.dup()) as copy:
            if self._check.kind == HTTP:
                ours.send(http_request(self._check, self._program.identity.name_or_address, row.port), _AT_ONCE)
            else:
                ours.shutdown(socket.SHUT_WR)
            handoff.send(copy, theirs.fileno(), note)
        # A carrier ends when the program's accept() takes it from the queue.
        self._watched, self._head, self._received = ours if self._check.kind == HTTP else carrier, b"", 0
        self._handle = self._worker.events.watch(self._watched.fileno(), lambda _: self.read())

    def _pair(self, row: Service) -> tuple[int, socket.socket, socket.socket]:
        """Its kind, our end and the program's."""
        if row.transport not in (options.AUTO, options.UNIX):
            with suppress(OSError):  # this host has no loopback
                return INGRESS, *tcp.loopback_pair()
        ours, theirs = socket.socketpair()
        self._worker.buffers.apply(ours)
        return UNIX, ours, theirs

    def read(self) -> None:
        if self._watched is None:
            return
        try:
            data = self._watched.recv(1 << 16, _AT_ONCE)
        except BlockingIOError:
            return
        except OSError:
            self.end()
            self._report("it reset the connection")
            return
        if self._check.kind != HTTP:
            self._unwatch()  # our end stays until the next check: a server may greet
            self._report("")
            return
        # The rest is read, too: servers complain of clients that leave early.
        self._received += len(data)
        self._head += data[: _HEAD_MOST - len(self._head)]
        if (failure := http_failure(self._head)) is not None:
            self._report(failure)
        if not data or self._received > _ANSWER_MOST:
            self.end()
            self._report("the answer is not HTTP" if self._head else "it closed the connection without an answer")

    def _unwatch(self) -> None:
        if self._watched is not None:
            self._worker.events.unwatch(self._watched, self._handle)
            self._watched = None

    def end(self) -> None:
        self._unwatch()
        self._open.close()
