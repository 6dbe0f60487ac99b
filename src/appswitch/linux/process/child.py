"""Calls a function in a forked child, and returns its result.

Use this for work that changes a process irreversibly, may crash it, or may hang on a user's file system.
"""

import errno
import os
import select
import signal
import socket
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from appswitch.linux.process import forked
from appswitch.linux.sockets.fd_passing import receive_with_fds, send_with_fds

#: Seconds for work that cannot hang by itself. It may be very slow on a busy or an emulated machine.
GENEROUS_TIMEOUT = 600.0
#: Seconds for which the exit of a child that has answered is awaited. A file system can delay it for ever.
_EXIT_TIMEOUT = 5.0
#: A message consists of one of these bytes, the size of its data, and the data.
_RESULT, _FAILURE = b"+", b"-"
_HEADER_SIZE = 9


class ChildResult(NamedTuple):
    """What a child returns. The parent owns the descriptors, which are close-on-exec."""

    data: bytes = b""
    fds: Sequence[int] = ()


class ChildFailed(Exception):
    """The child has ended without a result. `description` is that of its exception, or "" if it was killed."""

    def __init__(self, description: str = "") -> None:
        super().__init__(description)
        self.description = description

    def print(self) -> None:
        if self.description:
            forked.print_failure(self.description)


Work = Callable[[], ChildResult]


def run(name: str, work: Work, timeout: float = GENEROUS_TIMEOUT, keep: Collection[int] | None = None) -> ChildResult:
    """Return the result of `work` in a child. Raises ChildFailed, TimeoutError, or OSError if there can be no child.

    `name` is the subject of a failure's description. With `keep`, the child first closes all other descriptors, even
    the standard ones. The caller may ignore SIGCHLD.
    """
    return start(name, work, timeout, keep)()


def start(
    name: str, work: Work, timeout: float = GENEROUS_TIMEOUT, keep: Collection[int] | None = None
) -> Callable[[], ChildResult]:
    """Start the child of `run`, and return the function that waits for its result. The timeout begins with that."""
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            pid = os.fork()
        except OSError:
            ours.close()
            raise
        if pid == 0:
            ours.close()
            forked.run_and_exit(name, partial(_answer, theirs, work, keep), partial(_send_failure, theirs))
    return partial(_wait, pid, ours, timeout)


def _answer(channel: socket.socket, work: Work, keep: Collection[int] | None) -> None:
    if keep is not None:
        first = 0
        for fd in sorted({*keep, channel.fileno()}):
            if first < fd:  # Python would take an empty range from 0 for one without an end
                os.closerange(first, fd)
            first = fd + 1
        os.closerange(first, os.sysconf("SC_OPEN_MAX"))
    _send(channel, _RESULT, *work())


def _send_failure(channel: socket.socket, description: str) -> None:
    _send(channel, _FAILURE, description.encode(), ())


def _send(channel: socket.socket, kind: bytes, data: bytes, fds: Sequence[int]) -> None:
    message = kind + len(data).to_bytes(_HEADER_SIZE - 1) + data
    if rest := message[send_with_fds(channel, message, fds) :]:
        channel.sendall(rest, socket.MSG_NOSIGNAL)


def _wait(pid: int, channel: socket.socket, timeout: float) -> ChildResult:
    fds: list[int] = []
    try:
        with channel:
            message = _receive(channel, fds, time.monotonic() + timeout)
    except TimeoutError:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)  # it is not awaited, because even this may not end its wait
        _close_all(fds)
        raise
    _reap(pid)
    data = message[_HEADER_SIZE:]
    if message.startswith(_RESULT):
        return ChildResult(data, fds)
    _close_all(fds)
    raise ChildFailed(data.decode(errors="replace"))


def _receive(channel: socket.socket, fds: list[int], deadline: float) -> bytes:
    """Return a whole message, or b"" if the child has ended before that. Its descriptors are added to `fds`."""
    poller = select.poll()
    poller.register(channel, select.POLLIN)
    message = bytearray()
    while len(message) < _HEADER_SIZE + int.from_bytes(message[1:_HEADER_SIZE]):
        if not poller.poll(max(0.0, deadline - time.monotonic()) * 1000):
            raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
        data, new_fds = receive_with_fds(channel)
        fds += new_fds
        if not data:
            return b""
        message += data
    return bytes(message)


def _reap(pid: int) -> None:
    """Wait for a child that is exiting. This polls, because some callers test whether pidfds are allowed."""
    deadline, pause = time.monotonic() + _EXIT_TIMEOUT, 0.0001
    with suppress(ChildProcessError):  # if the caller ignores SIGCHLD, it is already reaped
        while not os.waitpid(pid, os.WNOHANG)[0] and time.monotonic() < deadline:
            time.sleep(pause)
            pause = min(pause * 1.5, 0.01)


def _close_all(fds: Sequence[int]) -> None:
    for fd in fds:
        os.close(fd)
