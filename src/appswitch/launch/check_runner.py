"""The process that runs a program's `--health cmd:`.

It is forked from `appswitch run` when that is confined and about to become the program. So a command inherits exactly
what the program does: user, namespaces, control group, limits, filters. The switch never executes anything for it.
The program's worker asks for each run over a socket. The runner ends with the program's last other process.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import struct
import time
from collections.abc import Mapping
from contextlib import suppress

from appswitch.launch.confine import LaunchError
from appswitch.linux import libc, procfs, program_cgroup

#: A run's number, and the seconds that it may take.
REQUEST = struct.Struct("=Qd")
#: Its number, and its exit code; negative for a signal.
RESULT = struct.Struct("=Qi")
_PR_SET_NAME, _PR_SET_CHILD_SUBREAPER = 15, 36
_NOT_EXECUTED = 127


class Runner:
    """Made before the process is confined. `fd` is for the switch."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._line, self.fd = (end.detach() for end in socket.socketpair(type=socket.SOCK_SEQPACKET))
        self._program = -1

    def start(self, environment: Mapping[bytes, bytes]) -> None:
        """Fork twice, for the program must not find a child that it has not made. LaunchError."""
        before = signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        try:
            self._program = os.pidfd_open(os.getpid())
            if not (child := os.fork()):
                code = 1
                try:
                    os.setsid()
                    if not os.fork():
                        self._serve(environment)
                    code = 0
                finally:
                    os._exit(code)
            failed = bool(os.waitpid(child, 0)[1])
        except OSError:
            failed = True
        signal.signal(signal.SIGCHLD, before)
        if failed:
            raise LaunchError("no process can be started for --health cmd: raise the limit of processes")

    def _serve(self, environment: Mapping[bytes, bytes]) -> None:
        libc.call("prctl", _PR_SET_NAME, b"appswitch-check\0", 0, 0, 0)
        libc.call("prctl", _PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        signal.signal(signal.SIGTERM, lambda *_: None)  # meant for the program, which may outlive it
        for fd in {*map(int, os.listdir("/proc/self/fd"))} - {self._line, self._program}:
            with suppress(OSError):
                os.close(fd)
        for _ in range(3):
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
        while self._wait(self._line, None) and (request := os.read(self._line, REQUEST.size)):
            if not _ready([self._line], 0):  # else a later request has replaced it
                number, timeout = REQUEST.unpack(request)
                if (code := self._run(environment, timeout)) is not None:
                    os.write(self._line, RESULT.pack(number, code))

    def _run(self, environment: Mapping[bytes, bytes], timeout: float) -> int | None:
        """The exit code; None when the time, or the program, is over. Nothing of its process group stays."""
        words, ignored = ["sh", "-c", self._command], (signal.SIGPIPE, signal.SIGXFSZ)
        try:
            pid = os.posix_spawn("/bin/sh", words, environment, setpgroup=0, setsigdef=ignored)
        except OSError:
            return _NOT_EXECUTED
        pidfd = os.pidfd_open(pid)
        ended = self._wait(pidfd, time.monotonic() + timeout)
        os.close(pidfd)
        os.killpg(pid, signal.SIGKILL)
        status = os.waitpid(pid, 0)[1]
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        return os.waitstatus_to_exitcode(status) if ended else None

    def _wait(self, fd: int, until: float | None) -> bool:
        """Whether `fd` is readable before that time, and before the program's end."""
        while self._program >= 0:
            ready = _ready([fd, self._program], None if until is None else max(0.0, until - time.monotonic()))
            if self._program not in ready:
                return bool(ready)
            os.close(self._program)
            self._program = _another_process()
            if self._program < 0:  # one may have forked and ended during the search, as daemons do
                self._program = _another_process()
        return False


def _ready(fds: list[int], timeout: float | None) -> list[int]:
    poll = select.poll()
    for fd in fds:
        poll.register(fd, select.POLLIN)
    return [fd for fd, _ in poll.poll(None if timeout is None else timeout * 1000)]


def _another_process() -> int:
    """A pidfd for a process of the program that is not of our session; -1 when none is left."""
    ours = _program_of(os.getpid())
    for pid in procfs.processes():
        with suppress(OSError):
            if _program_of(pid) == ours and os.getsid(pid) != os.getsid(0):
                return os.pidfd_open(pid)
    return -1


def _program_of(pid: int) -> tuple[int, int]:
    # This file is one for each network namespace. Unlike ns/net it can be seen of a process that is not dumpable.
    return os.stat(f"/proc/{pid}/net/dev").st_ino, program_cgroup.of_group(pid)
