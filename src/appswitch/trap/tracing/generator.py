"""Implements `run --trace`: wraps a program's `Generator` (its source of trapped calls), and logs every answer.

A result of `?` means that the switch does not know the result, either because it let the kernel carry out the call
(`native`), or because a signal ended the call (`interrupted`).
"""

import datetime
import errno
import socket
import time
from contextlib import suppress
from dataclasses import dataclass

from appswitch.linux.arch import NR
from appswitch.linux.process import procmem
from appswitch.linux.sockets import sockaddr
from appswitch.linux.sockets.sockopt import DNS_PORT, SO_SNDBUFFORCE
from appswitch.linux.sockets.view import view
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.address import is_loopback, show
from appswitch.model.identity import vip_behind
from appswitch.model.routing.results import Deny, Reach, Refuse
from appswitch.model.routing.route import EGRESS_DENIED
from appswitch.model.telemetry.flow import ENDED, NO_OWNER
from appswitch.table.connections.ends import EGRESS, KINDS, REMOTE, SocketRecord
from appswitch.trap.calls import dns_connects
from appswitch.trap.inspection.namespaces import is_nested
from appswitch.trap.program import Failure, TrappedProgram, as_int, cookie_of
from appswitch.trap.tracing import formatting
from appswitch.trap.worker import Worker

#: Seconds between checks for interrupted calls, which the kernel does not report.
_CHECK_INTERVAL = 1.0
_MAX_VALUE_SIZE = 64
#: How many of the worker's newest socket records are searched for a connection's server.
_MAX_ENDS_SEARCHED = 64
_REFUSALS = {errno.ECONNREFUSED: "nothing listens there", errno.EHOSTUNREACH: "no program has this virtual IP"}
#: Errors of connect() that do not come from the routing decision.
_UNDECIDED = {
    errno.EAFNOSUPPORT,
    errno.EALREADY,
    errno.EBADF,
    errno.EFAULT,
    errno.EINVAL,
    errno.EISCONN,
    errno.ENETUNREACH,
    errno.ENOTSOCK,
}

#: Bytes of buffer, for some thousand lines. Further lines are dropped and counted.
_SINK_BUFFER_SIZE = 2 << 20
#: O_NONBLOCK is neither set nor relied on, because the socket's user may change it.
_NONBLOCKING = socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL


@dataclass(slots=True)
class _OpenCall:
    """An unanswered call. `given` is the data that it points to, and `written` what the switch has written there."""

    call: Call
    started_at: float
    given: bytes
    written: bytes = b""
    accepted: SocketRecord | None = None


class TracingGenerator:
    """A `Generator` that passes everything on to the program's own, and sends a line for each call to `writer`."""

    def __init__(self, program: TrappedProgram, worker: Worker, writer: int) -> None:
        self._program = program
        self._inner = inner = program.generator
        self.fd, self.has_unanswered = inner.fd, inner.has_unanswered
        self.valid, self.replace, self.mark_waiting = inner.valid, inner.replace, inner.mark_waiting
        self.take_over, self.was_woken, self.interrupt = inner.take_over, inner.was_woken, inner.interrupt
        self._worker = worker
        self._sink = Sink(writer)
        self._open: dict[int, _OpenCall] = {}
        self._check_scheduled = False

    def receive(self) -> Call | None:
        if (call := self._inner.receive()) is None:
            return None
        self._trace_interrupted(call.tid)
        self._open[call.tid] = _OpenCall(call, time.monotonic(), _read_argument(call))
        if not self._check_scheduled:
            self._check_scheduled = True
            self._worker.events.call_later(_CHECK_INTERVAL, self._check_interrupted)
        return call

    def close(self) -> None:
        for tid in list(self._open):
            self._trace_interrupted(tid)
        self._sink.close()
        self._inner.close()

    def write(self, call: Call, address: int, data: bytes, address2: int = 0, data2: bytes = b"") -> None:
        self._inner.write(call, address, data, address2, data2)
        if data2 and (entry := self._lookup(call)) is not None:  # a result with its length
            entry.written = data

    def reply(self, call: Call, value: int, error: int = 0) -> bool:
        result = formatting.error_text(error) if error else str(value) if value >= 0 else "?"
        entry = self._lookup(call)
        line = self._line(call, result, error, None if entry is None else entry.accepted)
        return self._answered(call, line, self._inner.reply(call, value, error))

    def proceed(self, call: Call) -> bool:
        line = self._line(call, "?", None)
        return self._answered(call, line, self._inner.proceed(call))

    def install(self, call: Call, ours: int, cloexec: bool) -> int:
        number = self._inner.install(call, ours, cloexec)
        if call.nr != NR.io_uring_setup and (entry := self._lookup(call)) is not None:
            entry.accepted = self._worker.ends.get(cookie_of(view(ours)))
        return number

    def hand_over(self, call: Call, ours: int, cloexec: bool, number: int = -1) -> int:
        end = None if call.nr == NR.io_uring_setup else self._worker.ends.get(cookie_of(view(ours)))
        line = self._line(call, "{number}", 0, end)
        number = self._inner.hand_over(call, ours, cloexec, number)
        if line is not None:
            self._answered(call, line.replace("{number}", str(number) if number >= 0 else "?"), True)
        return number

    def _lookup(self, call: Call) -> _OpenCall | None:
        entry = self._open.get(call.tid)
        return entry if entry is not None and entry.call.id == call.id else None

    def _line(self, call: Call, result: str, code: int | None, accepted: SocketRecord | None = None) -> str | None:
        """Format the line for a call that is about to be answered. `code` is None if the kernel will execute it."""
        if (entry := self._lookup(call)) is None:
            return None
        elapsed_us = round((time.monotonic() - entry.started_at) * 1e6)
        if code is None:
            detail = "native"
        elif accepted is not None:
            detail = f"{KINDS[accepted.kind]} from {self._label(*accepted.peer)}"
        else:
            detail = self._explain_connect(entry, code) if call.nr == NR.connect else ""
        text = formatting.call_text(call, entry.given, entry.written, self._name)
        return f"{text} = {result} <{detail}{', ' if detail else ''}{elapsed_us} µs>"

    def _answered(self, call: Call, line: str | None, delivered: bool) -> bool:
        """Write a call's line if the answer was `delivered`, and otherwise trace it as interrupted."""
        if line is not None:
            if delivered:
                del self._open[call.tid]
                self._write_line(call.tid, line)
            else:
                self._trace_interrupted(call.tid)
        return delivered

    def _trace_interrupted(self, tid: int) -> None:
        """Trace a thread's open call as interrupted, because a signal or the thread's exit has ended it."""
        if (entry := self._open.pop(tid, None)) is not None:
            elapsed_us = round((time.monotonic() - entry.started_at) * 1e6)
            text = formatting.call_text(entry.call, entry.given, b"", self._name)
            self._write_line(tid, f"{text} = ? <interrupted, within {elapsed_us} µs>")

    def _check_interrupted(self) -> None:
        for tid, entry in list(self._open.items()):
            if not self.valid(entry.call):
                self._trace_interrupted(tid)
        self._check_scheduled = bool(self._open)
        if self._check_scheduled:
            self._worker.events.call_later(_CHECK_INTERVAL, self._check_interrupted)

    def _write_line(self, tid: int, line: str) -> None:
        self._sink.write(f"{datetime.datetime.now():%H:%M:%S.%f} {tid} {line}")

    def _explain_connect(self, entry: _OpenCall, code: int) -> str:
        address = formatting.address_of(entry.given)
        if address is None or code in _UNDECIDED:
            return ""
        if self._is_nested(entry.call):
            return "in its own namespace"
        if address[1] == DNS_PORT and dns_connects.is_for_relay(self._worker, self._program, address[0]):
            return "answered by the switch"
        if code in (0, errno.EINPROGRESS) and (description := self._describe_connection(entry.call, address)):
            return description
        decision = self._worker.decide(self._program, *address)
        if isinstance(decision, Deny):
            return "denied: --egress deny" if decision == EGRESS_DENIED else f"denied: {decision.rule}"
        if code and self._worker.decisions.may_meet_fault(self._program, *address):
            return "an injected fault may apply: see `appswitch fault list`"
        if isinstance(decision, Reach):
            return "all instances failed" if code not in (0, errno.EINPROGRESS) else ""
        if isinstance(decision, Refuse):
            if code == errno.EACCES:
                return "denied: a host port is an outside destination"
            if decision.reason.startswith(NO_OWNER):  # a remedy may follow
                return _REFUSALS[decision.error] + decision.reason.removeprefix(NO_OWNER)
            return ENDED if decision.reason == ENDED else _REFUSALS.get(decision.error, decision.reason)
        return "egress"

    def _is_nested(self, call: Call) -> bool:
        try:
            with self._program.socket_of(call) as sock:
                return is_nested(sock)
        except Failure, OSError:
            return False  # it is closed, or not a socket

    def _describe_connection(self, call: Call, address: tuple[bytes, int]) -> str:
        """Describe the transport and the peer, or return "" if the switch did not make this connection."""
        with suppress(Failure, OSError), self._program.socket_of(call) as sock:
            if (end := self._worker.ends.get(cookie_of(sock))) is None:
                return ""
            kind = KINDS[end.kind]
            if end.kind == REMOTE:
                try:
                    host, port = sock.getpeername()[:2]
                except OSError:
                    return kind
                return f"{kind} to {self._label(*address)} at {f'[{host}]' if ':' in host else host}:{port}"
            if end.kind == EGRESS and is_loopback(end.peer[0]):
                return f"{kind} to {show(*end.peer)}"
            if server := end.to or self._accepting_program(end):
                return f"{kind} to {self._name(address[0]) or show(*address)}/{server}"
            return f"{kind} to {self._label(*address)}"
        return ""

    def _accepting_program(self, end: SocketRecord) -> int:
        """Return the number of the program that accepted this connection, or 0 if none of this worker's has yet."""
        for other in self._worker.ends.latest(_MAX_ENDS_SEARCHED):
            if other.server and other.peer == end.local and other.local == end.peer:
                return other.program
        return 0

    def _name(self, address: bytes) -> str | None:
        names = self._worker.table.names_of(vip_behind(address))
        return names[0] if names else None

    def _label(self, address: bytes, port: int) -> str:
        return self._name(address) or show(address, port)


def _read_argument(call: Call) -> bytes:
    if call.nr in (NR.connect, NR.bind):
        address, length = call.a1, min(as_int(call.a2), sockaddr.MAX_SIZE)
    elif call.nr == NR.setsockopt:
        address, length = call.a3, min(as_int(call.a4), _MAX_VALUE_SIZE)
    else:
        return b""
    try:
        return procmem.read(call.tid, address, length) if length > 0 else b""
    except OSError:
        return b""


class Sink:
    """Sends the lines to the process that writes them. If that is slow or gone, lines are dropped instead.

    Owns `fd`, the SOCK_SEQPACKET socket that leads to the writer (`launch/trace_writer.py`).
    """

    def __init__(self, fd: int) -> None:
        self.lost = 0
        self._sock = socket.socket(fileno=fd)
        for option in (socket.SO_SNDBUF, SO_SNDBUFFORCE):
            with suppress(PermissionError):  # only root may exceed net.core.wmem_max
                self._sock.setsockopt(socket.SOL_SOCKET, option, _SINK_BUFFER_SIZE)

    def write(self, line: str) -> None:
        notice = f"... {self.lost} lines lost\n" if self.lost else ""
        try:
            self._sock.send(f"{notice}{line}\n".encode(errors="backslashreplace"), _NONBLOCKING)
        except OSError:  # the buffer is full, or the writer has gone
            self.lost += 1
        else:
            self.lost = 0

    def close(self) -> None:
        self._sock.close()
