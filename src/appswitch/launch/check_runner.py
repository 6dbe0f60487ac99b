"""The process that runs a program's health check command (`--health cmd:`).

It is forked from `appswitch run` after confinement, just before the program is executed. The command therefore has the
program's user, namespaces, control group, limits and filters, and the switch itself never executes it. The switch
requests each run over a socket. The runner exits when the program's last other process has exited.
"""

import os
import select
import signal
import socket
import struct
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial

from appswitch.launch.confine import LaunchError
from appswitch.linux import libc
from appswitch.linux.isolation import program_cgroup
from appswitch.linux.process import companion, pidfd, procfs, sandbox_parents, subreaper
from appswitch.linux.sockets.view import View, view
from appswitch.model.options.health import SOCKET_VARIABLE

#: A request holds the run's sequence number and its timeout in seconds.
REQUEST = struct.Struct("=Qd")
#: A result holds the run's sequence number and its exit code, which is negative for a signal.
RESULT = struct.Struct("=Qi")
#: A message that is longer than a result says why the runner itself has failed.
MAX_MESSAGE_SIZE = 512
_EXIT_NOT_EXECUTED = 127
_NAME = "appswitch-check"
#: The maximum number of a process's ancestors that are searched for a runner.
_MAX_DEPTH = 16


class CheckRunner:
    """Runs the check on request. Create it before the process is confined, and pass the socket `fd` to the switch."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._socket_fd, self.fd = (end.detach() for end in socket.socketpair(type=socket.SOCK_SEQPACKET))
        self._program_pidfd = -1

    def start(self, environment: Mapping[bytes, bytes]) -> None:
        """Start the runner with a double fork, so that the program has no unexpected child. Raises LaunchError."""
        try:
            companion.start(_NAME, partial(self._serve, environment), keep=[self._socket_fd], report=self._send_failure)
        except OSError:
            raise LaunchError("no process can be started for --health cmd: raise the limit of processes") from None

    def _send_failure(self, message: str) -> None:
        os.write(self._socket_fd, message.encode())

    def _serve(self, environment: Mapping[bytes, bytes], program_pidfd: int) -> None:
        """Answer requests until the program exits or the socket closes."""
        self._program_pidfd = program_pidfd
        subreaper.adopt_orphans()
        signal.signal(signal.SIGTERM, lambda *_: None)  # the signal is meant for the program, which may survive it
        while self._wait(self._socket_fd, None) and (request := os.read(self._socket_fd, REQUEST.size)):
            if not _poll_readable([self._socket_fd], 0):  # otherwise a later request has superseded this one
                number, timeout = REQUEST.unpack(request)
                if (code := self._run(environment, timeout)) is not None:
                    os.write(self._socket_fd, RESULT.pack(number, code))

    def _run(self, environment: Mapping[bytes, bytes], timeout: float) -> int | None:
        """Run the command, then kill its process group. Return its exit code, or None if `_wait` gave up on it."""
        argv, ignored = ["sh", "-c", self._command], (signal.SIGPIPE, signal.SIGXFSZ)
        try:
            pid = os.posix_spawn("/bin/sh", argv, environment, setpgroup=0, setsigdef=ignored)
        except OSError:
            return _EXIT_NOT_EXECUTED
        command_pidfd = os.pidfd_open(pid)
        ended = self._wait(command_pidfd, time.monotonic() + timeout)
        os.close(command_pidfd)
        os.killpg(pid, signal.SIGKILL)
        status = os.waitpid(pid, 0)[1]
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        return os.waitstatus_to_exitcode(status) if ended else None

    def _wait(self, fd: int, deadline: float | None) -> bool:
        """Wait until `fd` is readable. Return False if the deadline passes or the whole program exits first."""
        while self._program_pidfd >= 0:
            timeout = None if deadline is None else max(0.0, deadline - time.monotonic())
            ready = _poll_readable([fd, self._program_pidfd], timeout)
            if self._program_pidfd not in ready:
                return bool(ready)
            os.close(self._program_pidfd)
            self._program_pidfd = _find_program_process()
            if self._program_pidfd < 0:  # a process may have forked and exited during the search, as daemons do
                self._program_pidfd = _find_program_process()
        return False


class ReportSocket:
    """Takes the place of a `CheckRunner` for a program that reports its health itself, and so inherits the socket."""

    def __init__(self) -> None:
        self._socket_fd, self.fd = (end.detach() for end in socket.socketpair(type=socket.SOCK_SEQPACKET))

    def start(self, environment: dict[bytes, bytes]) -> None:
        """Pass the socket on through `environment`."""
        os.set_inheritable(self._socket_fd, True)
        environment[SOCKET_VARIABLE.encode()] = b"%d" % self._socket_fd


def is_descendant(pid: int) -> bool:
    """Return whether a process or thread belongs to a health check command."""
    with suppress(OSError):  # it has exited, or the search has passed the first process
        for _ in range(_MAX_DEPTH):
            [pid] = procfs.stat_numbers(pid, procfs.STAT_PARENT)
            if procfs.process_name(pid) == _NAME:
                return True
    return False


def command_sockets() -> Iterator[View]:
    """Yield a short-lived copy of each socket of the health commands that are running. This reads all of /proc."""
    for pid in _command_processes():
        with suppress(OSError):  # it has exited, or belongs to another user
            for number in procfs.sockets(pid):
                if (fd := pidfd.copy_of_any(pid, number)) >= 0:
                    with libc.closing_fd(fd):
                        yield view(fd)


def _command_processes() -> list[int]:
    """Return the descendants of all runners."""
    found: list[int] = []
    for pid in procfs.processes():
        if procfs.process_name(pid) == _NAME:
            found += procfs.children(pid)
    for pid in found:  # the list grows by each process's children
        found += [child for thread in procfs.threads(pid) for child in procfs.children(thread)]
    return found


def _poll_readable(fds: list[int], timeout: float | None) -> list[int]:
    poll = select.poll()
    for fd in fds:
        poll.register(fd, select.POLLIN)
    return [fd for fd, _ in poll.poll(None if timeout is None else timeout * 1000)]


def _find_program_process() -> int:
    """Return a pidfd for any process of the program outside the runner's session, or -1 if none is left."""
    own_key = _program_key(os.getpid())
    for pid in procfs.processes():
        with suppress(OSError):
            if _program_key(pid) == own_key and os.getsid(pid) != os.getsid(0):
                if procfs.process_name(pid) in (sandbox_parents.OUTER, sandbox_parents.INIT):
                    continue  # these wait for the runner
                fd = os.pidfd_open(pid)
                if not _poll_readable([fd], 0):
                    return fd
                os.close(fd)  # a zombie, which keeps its control group until its parent reaps it
    return -1


def _program_key(pid: int) -> tuple[int, int]:
    """Return a key that all processes of one program share: their control group, or else network namespace."""
    if group := program_cgroup.of_group(pid):
        return 0, group
    # This inode is unique to a network namespace. Unlike ns/net, it is visible for a process that is not dumpable.
    return os.stat(f"/proc/{pid}/net/dev").st_ino, 0
