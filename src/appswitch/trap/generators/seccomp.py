"""The default *generator* (source of trapped calls): seccomp user notification.

native/core/seccomp/notify.c is its C version.
"""

import os
from collections import deque

from appswitch.linux.process import procmem
from appswitch.linux.syscalls import seccomp
from appswitch.linux.syscalls.seccomp import Call
from appswitch.trap.generators import call_records
from appswitch.trap.generators.call_records import CallRecords


class SeccompGenerator:
    """A `Generator` that owns the listener of a program's filter, and the file `records` for its calls, if any."""

    __slots__ = ("_left_over", "fd", "is_synchronous", "records")

    def __init__(self, listener: int, records: int | None = None) -> None:
        self.fd, self.is_synchronous = listener, True
        self.records = CallRecords(call_records.new_file() if records is None else records, listener)
        self._left_over: deque[Call] = deque()
        seccomp.prefer_sync_wake_up(listener)

    def set_synchronous(self, enabled: bool) -> None:
        """Set whether answers wake the program's threads on the worker's processor (`trap.answering.wake_ups`)."""
        if enabled != self.is_synchronous:
            self.is_synchronous = enabled
            seccomp.prefer_sync_wake_up(self.fd, enabled)

    def receive(self) -> Call | None:
        if self._left_over:
            call = self._left_over.popleft()
            return call if self.valid(call) else None
        return self.records.receive()

    def take_over(self) -> int:
        self._left_over += self.records.left_over()
        return len(self._left_over)

    def has_unanswered(self) -> bool:
        return seccomp.any_received(self.fd)

    def valid(self, call: Call) -> bool:
        return seccomp.valid(self.fd, call.id)

    def write(self, call: Call, address: int, data: bytes, address2: int = 0, data2: bytes = b"") -> None:
        procmem.write(call.tid, self.fd, call.id, address, data, address2, data2)

    def reply(self, call: Call, value: int, error: int = 0) -> bool:
        return seccomp.answer(self.fd, call.id, value, error)

    def proceed(self, call: Call) -> bool:
        return seccomp.proceed(self.fd, call.id)

    def mark_waiting(self, call: Call) -> None:
        self.records.keep(call)

    def was_woken(self, call: Call) -> bool:
        return self.records.was_woken(call)

    def interrupt(self, call: Call, code: int) -> None:
        seccomp.answer(self.fd, call.id, 0, code)

    def replace(self, call: Call, ours: int, number: int, cloexec: bool) -> None:
        self.records.mark_woken(call)
        seccomp.replace_fd(self.fd, call.id, ours, number, cloexec)

    def install(self, call: Call, ours: int, cloexec: bool) -> int:
        self.records.mark_woken(call)
        return seccomp.add_fd(self.fd, call.id, ours, cloexec)

    def hand_over(self, call: Call, ours: int, cloexec: bool, number: int = -1) -> int:
        self.records.mark_woken(call)  # it may fail, and the call then goes on
        return seccomp.hand_over(self.fd, call.id, ours, cloexec, number)

    def close(self) -> None:
        self.records.close()
        os.close(self.fd)
        self.fd = -1
