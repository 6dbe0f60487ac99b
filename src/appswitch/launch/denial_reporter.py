"""The process that prints a program's denials on standard error, for `run --egress-report`.

The worker and the relay send it a line for each denial before they answer the program. So the switch never writes to
the program's terminal or holds its pipe, and nothing is lost when the program exits at once.
"""

from __future__ import annotations

import os
import select
import socket
from contextlib import suppress
from functools import partial

from appswitch.launch.confine import LaunchError
from appswitch.linux.process import companion
from appswitch.text import diagnostics

MAX_REPORTS = 100
_NAME = "appswitch-deny"
_MAX_SIZE = 2048
_STDERR = 2


def start() -> int:
    """Start the reporter before this process is confined, and return the socket for the switch. Raises LaunchError."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours:
        try:
            companion.start(_NAME, partial(_report, ours), keep=(ours.fileno(), _STDERR))
        except OSError:
            raise LaunchError("no process can be started for --egress-report: raise the limit of processes") from None
    return theirs.detach()


def _report(sock: socket.socket, program_pidfd: int) -> None:
    """Print each distinct line, until the program's first process has exited: its daemons must not hold its pipe."""
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    poll.register(program_pidfd, select.POLLIN)
    seen: set[bytes] = set()
    while True:
        if program_pidfd in dict(poll.poll()):
            sock.shutdown(socket.SHUT_RD)  # the queued lines can still be read
        if not (text := sock.recv(_MAX_SIZE)):
            return
        if text in seen:
            continue
        if len(seen) == MAX_REPORTS:
            _print(f"more than {MAX_REPORTS} destinations were denied: `appswitch denials` lists the others")
            return
        seen.add(text)
        _print(text.decode(errors="replace"))


def _print(text: str) -> None:
    with suppress(OSError):
        os.write(_STDERR, diagnostics.line(text))
