"""The process that writes a program's trace to its file or to standard error, for `run --trace`.

The worker sends it each line through a socket. So the switch never holds the file, whose file system may hang.
"""

import os
import select
import signal
import socket
from contextlib import suppress

from appswitch.launch.confine import LaunchError
from appswitch.linux.process import companion

NAME = "appswitch-trace"
_MAX_SIZE = 1 << 16


def start(file: int) -> int:
    """Start the writer before this process is confined, and return the socket for the switch. Raises LaunchError."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours:
        try:
            companion.start(NAME, lambda _: copy_lines(ours, file), keep=(ours.fileno(), file))
        except OSError:
            raise LaunchError("no process can be started for --trace: raise the limit of processes") from None
    return theirs.detach()


def copy_lines(sock: socket.socket, file: int) -> None:
    """Write what arrives until the switch closes the socket, which it does when all of the program has exited."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):  # the program's last calls would be missing
        signal.signal(number, signal.SIG_IGN)
    os.chdir("/")
    while lines := sock.recv(_MAX_SIZE):
        with suppress(OSError):  # the disk is full, or the reader has gone
            _write_all(file, lines)


def _write_all(file: int, data: bytes) -> None:
    while data:
        try:
            data = data[os.write(file, data) :]
        except BlockingIOError:
            writable = select.poll()
            writable.register(file, select.POLLOUT)
            writable.poll()
