"""Receives and answers system calls trapped by ptrace, over the *link*: a socket to the program's tracer process.

The worker waits only for the installation of a descriptor, within the user's `WaitBudget`. After a timeout the
installation counts as done: the tracer still performs it before it answers the call, and fails the call if it cannot.
"""

import errno
import itertools
import mmap
import os
import select
import socket
import time
from collections import deque
from collections.abc import Sequence

from appswitch.control.channel import tracer_protocol as protocol
from appswitch.linux.events.timers import Timer, Timers
from appswitch.linux.process import procmem
from appswitch.linux.sockets.fd_passing import send_with_fds
from appswitch.linux.syscalls.seccomp import Call
from appswitch.model.serving.wait_budget import WaitBudget

#: The result of `install` and `hand_over` after a timeout.
UNKNOWN_NUMBER = -1
#: Seconds between attempts to send to a tracer whose queue is full.
_RETRY_INTERVAL = 0.02


class PtraceGenerator:
    """A `Generator` that owns a link. It trusts the link's thread ids, because only the supervisor creates links."""

    def __init__(self, link: int, timers: Timers, budget: WaitBudget) -> None:
        self.fd, self._budget = link, budget
        self._link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET, 0, link)
        self._hang_up = select.poll()
        self._hang_up.register(link, 0)
        self._serials = itertools.count(1)
        #: The serial number of the last installation that timed out.
        self._unawaited = 0
        #: Requests that did not fit into the link, with duplicates of their descriptors.
        self._backlog: deque[tuple[bytes, list[int]]] = deque()
        self._retry = Timer(timers, self._flush)
        #: By slot, the answered calls whose ids the tracer may not have cleared from `_slots` (shared memory) yet.
        self._answered: dict[int, int] = {}
        #: The ids of the calls between `install` and `reply`. The tracer may answer those by itself.
        self._installed: set[int] = set()
        self._results, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._result_ready = select.poll()
        self._result_ready.register(self._results, select.POLLIN)
        with theirs, open(os.memfd_create("appswitch-calls"), "r+b") as file:
            file.truncate(8 * protocol.SLOTS)
            self._slots = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")
            self._request(protocol.HELLO, 0, fds=[theirs.fileno(), file.fileno()])

    def receive(self) -> Call | None:
        if not (data := self._link.recv(protocol.CALL.size, socket.MSG_DONTWAIT)):
            return None
        *fields, installed = protocol.CALL.unpack(data)  # `installed` is the serial number of the last installation
        call = Call._make(fields)
        if not self.valid(call):
            return None
        if installed < self._unawaited:  # its handler might find the socket that is about to be replaced
            self._request(protocol.RESEND, call.id)
            return None
        return call

    def has_unanswered(self) -> bool:
        return False  # the tracer sends them again

    def take_over(self) -> int:
        return 0

    def was_woken(self, call: Call) -> bool:
        return False

    def interrupt(self, call: Call, code: int) -> None:
        pass  # the tracer ends a call for a signal itself

    def valid(self, call: Call) -> bool:
        slot = call.id % protocol.SLOTS
        if self.fd < 0 or self._slots[slot] != call.id or self._answered.get(slot) == call.id:
            return False
        # A killed tracer leaves its slots filled, while the ids of its threads become free for any process.
        return not self._hang_up.poll(0)

    def write(self, call: Call, address: int, data: bytes, address2: int = 0, data2: bytes = b"") -> None:
        self._require(call)
        procmem.write_unchecked(call.tid, address, data, address2, data2)

    def reply(self, call: Call, value: int, error: int = 0) -> bool:
        is_delivered = self._answer(protocol.ANSWER, call, -error or value) or call.id in self._installed
        self._installed.discard(call.id)
        return is_delivered

    def proceed(self, call: Call) -> bool:
        return self._answer(protocol.PROCEED, call, 0)

    def mark_waiting(self, call: Call) -> None:
        if self.valid(call):
            self._request(protocol.UNAWAITED, call.id, protocol.WAITING_SERIAL)

    def replace(self, call: Call, ours: int, number: int, cloexec: bool) -> None:
        self._install(protocol.REPLACE, call, ours, number, cloexec)

    def install(self, call: Call, ours: int, cloexec: bool) -> int:
        number = self._install(protocol.HAND_OVER, call, ours, protocol.AWAIT_ANSWER, cloexec)
        self._installed.add(call.id)
        return number

    def hand_over(self, call: Call, ours: int, cloexec: bool, number: int = -1) -> int:
        assert number < 0, "a tracer loses no answer"
        number = self._install(protocol.HAND_OVER, call, ours, 0, cloexec)
        self._answered[call.id % protocol.SLOTS] = call.id
        return number

    def close(self) -> None:
        self.fd = -1
        self._retry.cancel()
        self._link.close()
        self._results.close()
        self._slots.release()
        while self._backlog:
            self._drop_first()

    def _require(self, call: Call) -> None:
        if not self.valid(call):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))

    def _answer(self, kind: int, call: Call, value: int) -> bool:
        if not self.valid(call):
            return False
        self._request(kind, call.id, value=value)
        self._answered[call.id % protocol.SLOTS] = call.id
        return True

    def _install(self, kind: int, call: Call, ours: int, number: int, cloexec: bool) -> int:
        self._require(call)
        serial = next(self._serials)
        self._request(kind, call.id, serial, number, cloexec, [ours])
        result = None if self._backlog else self._await_result(serial)
        if result is None:
            self._unawaited = serial
            self._request(protocol.UNAWAITED, call.id, serial)
            return UNKNOWN_NUMBER
        if result == -errno.EMFILE and kind == protocol.REPLACE:  # EMFILE would be taken for the worker's own shortage
            raise OSError(errno.ENOBUFS, "the program has reached its hard limit of open files")
        if result < 0:
            raise OSError(-result, os.strerror(-result))
        return result

    def _await_result(self, serial: int) -> int | None:
        """Wait for the result of an installation. Returns None after a timeout."""
        started_at = now = time.monotonic()
        deadline = started_at + self._budget.timeout(started_at)
        try:
            while now < deadline and self._result_ready.poll(1000 * (deadline - now)):
                data = self._results.recv(protocol.RESULT.size)
                result_serial, result = protocol.RESULT.unpack(data) if data else (serial, -errno.ESRCH)
                if result_serial == serial:
                    return int(result)
                now = time.monotonic()
            return None
        finally:
            self._budget.charge(time.monotonic() - started_at)

    def _request(
        self, kind: int, call_id: int, serial: int = 0, value: int = 0, cloexec: bool = False, fds: Sequence[int] = ()
    ) -> None:
        data = protocol.REQUEST.pack(kind, call_id, serial, value, cloexec)
        if self._backlog or not self._send(data, fds):
            self._backlog.append((data, [os.dup(fd) for fd in fds]))
            if not self._retry.pending:
                self._retry.start(_RETRY_INTERVAL)

    def _send(self, data: bytes, fds: Sequence[int]) -> bool:
        """Try to send a request. Returns False if it has to be retried."""
        try:
            send_with_fds(self._link, data, fds, socket.MSG_DONTWAIT)
        except ConnectionError:
            pass  # the program has exited
        except OSError:
            return False
        return True

    def _flush(self) -> None:
        while self._backlog and self._send(*self._backlog[0]):
            self._drop_first()
        if self._backlog:
            self._retry.start(_RETRY_INTERVAL)

    def _drop_first(self) -> None:
        for fd in self._backlog.popleft()[1]:
            os.close(fd)
