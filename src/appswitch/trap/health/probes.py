"""The probes that perform one health check: by a command, a TCP connection or an HTTP request. None of them blocks.

`start` begins a check, `read` consumes available results, and `stop` releases its resources. A probe calls `report`
with the reason for a failure, or with "" on success.

An `http` check sends the program's name as the `Host` header. If the server refuses that name, the check uses
`localhost` instead.

The policy does not apply to `tcp` and `http` checks. A check's result applies to all ports of its program, and the
output of a `cmd` check is discarded.
"""

import logging
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

from appswitch.launch.check_runner import MAX_MESSAGE_SIZE, REQUEST, RESULT
from appswitch.linux.sockets import tcp
from appswitch.linux.sockets.view import view
from appswitch.model.address import is_any, loopback_like
from appswitch.model.options.health import (
    ACCEPTED_HOST,
    HOST_REFUSALS,
    HTTP,
    MAX_REPORT_SIZE,
    Check,
    decode_report,
    http_failure,
    http_request,
)
from appswitch.model.service import TCP, Service
from appswitch.peer import handoff
from appswitch.table.connections.ends import INGRESS, UNIX
from appswitch.trap import options
from appswitch.trap.program import TrappedProgram
from appswitch.trap.worker import Worker

log = logging.getLogger("appswitch.worker")

Report = Callable[[str], None]

_NONBLOCKING = int(socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)
#: The status line must come within _MAX_HEAD bytes. At most _MAX_RESPONSE bytes of a response are read.
_MAX_HEAD, _MAX_RESPONSE = 4096, 1 << 20
#: The maximum number of closed listeners, or of results of earlier checks, that one probe skips.
_MAX_TRIES = 8
#: The name is tried again after this many answers of 4xx for `localhost`, and whenever their number has doubled.
_FIRST_NAME_RETRY = 8
#: The most reports of a forwarder that one check reads.
_MAX_REPORT_READS = 64
_NO_RUNNER = "the process that runs the command (appswitch-check) has exited: restart the program"


class CommandProbe:
    """Asks `launch.check_runner` to run the command. The socket `runner` is untrusted: it may block or send junk."""

    timeout_reason = "the command did not finish"

    def __init__(self, worker: Worker, check: Check, runner: int, report: Report) -> None:
        self._events, self._check, self._runner, self._report = worker.events, check, runner, report
        self._number = self._handle = self._stale_results = 0

    def start(self) -> None:
        if self._runner < 0:
            self._report(_NO_RUNNER)
            return
        self._number, self._stale_results = time.monotonic_ns(), 0
        self._handle = self._events.watch(self._runner, lambda _: self.read())
        with suppress(OSError):  # `read` notices a closed socket, and the timeout a full one
            view(self._runner).send(REQUEST.pack(self._number, self._check.timeout), _NONBLOCKING)

    def read(self) -> None:
        try:
            data = view(self._runner).recv(MAX_MESSAGE_SIZE, _NONBLOCKING)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if len(data) > RESULT.size:
            log.warning("the runner of a health check says: %r", data.decode(errors="replace"))
        failure = _NO_RUNNER
        if len(data) == RESULT.size and self._stale_results < _MAX_TRIES:
            number, code = RESULT.unpack(data)
            if number != self._number:
                self._stale_results += 1
                return
            failure = f"the command {'exited with' if code > 0 else 'got signal'} {abs(code)}" if code else ""
        self.stop()
        self._report(failure)

    def stop(self) -> None:
        self._events.unwatch(self._runner, self._handle)


class ReportProbe:
    """Repeats what a forwarder last said on the untrusted socket `fd`. It calls `on_news` when a report arrives."""

    timeout_reason = "it did not report its health"

    def __init__(self, worker: Worker, fd: int, report: Report, on_news: Callable[[], None]) -> None:
        self._events = worker.events
        self._fd = fd
        self._report = report
        self._on_news = on_news
        self._handle = 0
        #: None until the first report.
        self.failure: str | None = None

    def start(self) -> None:
        if self._fd < 0:
            return
        self._handle = self._events.watch(self._fd, self._on_readable)
        self.read()
        if self.failure is None:
            with suppress(OSError):
                view(self._fd).send(b"?", _NONBLOCKING)

    def _on_readable(self, _events: int) -> None:
        self.stop()
        self._on_news()

    def read(self) -> None:
        with suppress(OSError):  # nothing more has arrived
            for _ in range(_MAX_REPORT_READS if self._fd >= 0 else 0):
                if not (data := view(self._fd).recv(MAX_REPORT_SIZE, _NONBLOCKING)):
                    self.stop()  # it is exiting
                    break
                self.failure = decode_report(data)
        if self.failure is not None:
            self._report(self.failure)

    def stop(self) -> None:
        self._events.unwatch(self._fd, self._handle)


class ConnectionProbe:
    """Connects to the program's listener directly, so no policy applies.

    That is a Unix listener. A *carrier* connection to it brings the program's socket and its addresses.

    If the server refuses the program's name as Host, the same check asks again for `localhost`. Later checks keep to
    that, because servers log each refusal. They return to the name if `localhost` seems to be the wrong site.
    """

    def __init__(self, worker: Worker, program: TrappedProgram, check: Check, report: Report) -> None:
        self._worker, self._program, self._check, self._report = worker, program, check, report
        self.timeout_reason = "it did not answer" if check.kind == HTTP else "it did not accept"
        self._sockets = ExitStack()
        self._watched: socket.socket | None = None
        self._handle = self._received = 0
        self._head = b""
        self._uses_fallback = self._name_has_passed = False
        self._last_failure, self._client_errors = "", 0
        #: The addresses of the latest connection.
        self.addresses: handoff.ConnectionAddresses | None = None

    def start(self) -> None:
        failure, self._last_failure = self._last_failure, ""
        if self._uses_fallback and failure:
            is_client_error = failure.startswith("HTTP status 4")
            self._client_errors += is_client_error
            is_due = self._client_errors >= _FIRST_NAME_RETRY and self._client_errors.bit_count() == 1
            self._uses_fallback = not (self._name_has_passed or (is_client_error and is_due))
        self._attempt()

    def _attempt(self) -> None:
        worker, port = self._worker, self._check.port
        rows = [row for row in worker.table.services(self._program.number, TCP) if port in (0, row.port)]
        for row in sorted(rows, key=lambda row: (row.own_only, row.port))[:_MAX_TRIES]:
            try:
                carrier = socket.socket(fileno=handoff.open_carrier(row.listener).detach())
                self._connect(row, self._sockets.enter_context(carrier))
            except BlockingIOError:
                self._report(f"the queue of port {row.port} is full")
            except ConnectionError, FileNotFoundError:
                worker.listeners.refused(row)
                continue
            return
        worker.listeners.claim(self._program)  # it may have an older program's listener
        self._report(f"it does not listen on port {port}" if port else "it listens on no TCP port")

    def _connect(self, row: Service, carrier: socket.socket) -> None:
        kind, ours, theirs = self._pair(row)
        self._sockets.enter_context(ours)
        address = loopback_like(row.bound) if is_any(row.bound) else row.bound
        addresses = handoff.ConnectionAddresses(
            kind, address, self._worker.source_ports.next(address), address, row.port
        )
        self.addresses = addresses
        with theirs:
            if self._check.kind == HTTP:
                host = ACCEPTED_HOST if self._uses_fallback else self._program.identity.name_or_address
                ours.send(http_request(self._check, host, row.port), _NONBLOCKING)
            else:
                ours.shutdown(socket.SHUT_WR)
            handoff.send(carrier, theirs.fileno(), addresses)
        carrier.shutdown(socket.SHUT_WR)
        # The carrier closes when the program's accept() takes it from the queue.
        self._watched, self._head, self._received = ours if self._check.kind == HTTP else carrier, b"", 0
        self._handle = self._worker.events.watch(self._watched.fileno(), lambda _: self.read())

    def _pair(self, row: Service) -> tuple[int, socket.socket, socket.socket]:
        """Return a connected pair as (kind, our socket, the program's socket)."""
        if row.transport != options.UNIX:
            with suppress(OSError):  # this host has no loopback
                return INGRESS, *tcp.loopback_pair()
        ours, theirs = socket.socketpair()
        self._worker.buffers.apply(ours)
        return UNIX, ours, theirs

    def read(self) -> None:
        if self._watched is None:
            return
        try:
            data = self._watched.recv(1 << 16, _NONBLOCKING)
        except BlockingIOError:
            return
        except OSError:
            self.stop()
            self._report("it reset the connection")
            return
        if self._check.kind != HTTP:
            self._unwatch()  # our socket stays open until the next check, because the server may send a greeting
            self._report("")
            return
        # Read the rest too, because servers log errors about clients that close early.
        self._received += len(data)
        self._head += data[: _MAX_HEAD - len(self._head)]
        failure = http_failure(self._head)
        if failure in HOST_REFUSALS and not self._uses_fallback:
            self._retry_with_fallback(self._watched, failure)
            return
        if failure is not None:
            self._last_failure = failure
            self._name_has_passed |= not (failure or self._uses_fallback)
            self._report(failure)
        if not data or self._received > _MAX_RESPONSE:
            self.stop()
            self._report("the answer is not HTTP" if self._head else "it closed the connection without an answer")

    def _retry_with_fallback(self, refused: socket.socket, failure: str) -> None:
        """Send the second request. The rest of the first response is discarded, so that the server can finish it."""
        events, remaining = self._worker.events, _MAX_RESPONSE

        def discard(_: int) -> None:
            nonlocal remaining
            try:
                count = len(refused.recv(1 << 16, _NONBLOCKING))
            except BlockingIOError:
                return
            except OSError:
                count = 0
            remaining -= count
            if not count or remaining < 0:
                discarding.close()

        self._unwatch()
        discarding = self._sockets.enter_context(ExitStack())
        discarding.enter_context(refused)
        discarding.callback(events.unwatch, refused, events.watch(refused.fileno(), discard))
        self._uses_fallback = True
        try:
            self._attempt()
        except OSError:
            self._report(failure)

    def _unwatch(self) -> None:
        if self._watched is not None:
            self._worker.events.unwatch(self._watched, self._handle)
            self._watched = None

    def stop(self) -> None:
        self._unwatch()
        self._sockets.close()
