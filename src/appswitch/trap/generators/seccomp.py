"""The default *generator* (source of trapped calls): seccomp user notification.

native/core/seccomp/notify.c is its C version.
"""

import os

from appswitch.linux.process import procmem
from appswitch.linux.syscalls import seccomp
from appswitch.linux.syscalls.seccomp import Call


class SeccompGenerator:
    """A `Generator` that owns the listener of a program's filter."""

    __slots__ = ("fd", "is_synchronous")

    def __init__(self, listener: int) -> None:
        self.fd, self.is_synchronous = listener, True
        seccomp.prefer_sync_wake_up(listener)

    def set_synchronous(self, enabled: bool) -> None:
        """Set whether answers wake the program's threads on the worker's processor (`trap.answering.wake_ups`)."""
        if enabled != self.is_synchronous:
            self.is_synchronous = enabled
            seccomp.prefer_sync_wake_up(self.fd, enabled)

    def receive(self) -> Call | None:
        return seccomp.receive(self.fd)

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
        pass  # the kernel lets signals interrupt the call from its start

    def replace(self, call: Call, ours: int, number: int, cloexec: bool) -> None:
        seccomp.replace_fd(self.fd, call.id, ours, number, cloexec)

    def install(self, call: Call, ours: int, cloexec: bool) -> int:
        return seccomp.add_fd(self.fd, call.id, ours, cloexec)

    def hand_over(self, call: Call, ours: int, cloexec: bool, number: int = -1) -> int:
        return seccomp.hand_over(self.fd, call.id, ours, cloexec, number)

    def close(self) -> None:
        os.close(self.fd)
        self.fd = -1
