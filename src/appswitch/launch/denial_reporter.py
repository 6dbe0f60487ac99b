"""The process that prints a program's denials on standard error, for `run --egress-report`.

The worker and the relay send it a line for each denial before they answer the program. So the switch never writes to
the program's terminal or holds its pipe, and nothing is lost when the program exits at once.

The report ends after 100 destinations, or when the program's first process exits. While a program has the terminal in
raw mode, as full-screen programs and line editors do, the lines wait, so that they do not overwrite its display.
"""

import os
import select
import socket
import termios
from contextlib import suppress
from functools import partial

from appswitch.launch.confine import LaunchError
from appswitch.linux.process import companion
from appswitch.util.text import diagnostics

MAX_REPORTS = 100
_NAME = "appswitch-deny"
_MAX_SIZE = 2048
_STDERR = 2
_LOCAL_MODES = 3
_TERMINAL_POLL_MS = 250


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
    """Print each distinct line, until the program's first process has exited: its daemons must not hold its pipe.

    While a full-screen program has the terminal, the lines wait, because they would overwrite its display.
    """
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    poll.register(program_pidfd, select.POLLIN)
    seen: set[bytes] = set()
    waiting: list[str] = []
    is_receiving = True
    while is_receiving or waiting:
        ready = dict(poll.poll(_TERMINAL_POLL_MS if waiting else None))
        if has_exited := program_pidfd in ready:
            sock.shutdown(socket.SHUT_RD)  # the queued lines can still be read
        if is_receiving and ready and not _receive(sock, seen, waiting):
            is_receiving = False
            sock.shutdown(socket.SHUT_RD)
            poll.unregister(sock)
        while waiting and (has_exited or not _is_terminal_raw()):
            _print(waiting.pop(0))


def _receive(sock: socket.socket, seen: set[bytes], waiting: list[str]) -> bool:
    """Add the next line to `waiting` if it is new. Return False at the end of the report."""
    if not (text := sock.recv(_MAX_SIZE)):
        return False
    if text in seen:
        return True
    if len(seen) == MAX_REPORTS:
        waiting.append(f"more than {MAX_REPORTS} destinations were denied: `appswitch denials` lists the others")
        return False
    seen.add(text)
    waiting.append(text.decode(errors="replace"))
    return True


def _is_terminal_raw() -> bool:
    """Return whether standard error is a terminal whose line editing a program has turned off."""
    try:
        return not termios.tcgetattr(_STDERR)[_LOCAL_MODES] & termios.ICANON
    except termios.error:
        return False


def _print(text: str) -> None:
    with suppress(OSError):
        os.write(_STDERR, diagnostics.line(text))
