"""systemd's journal, by its native protocol (systemd.io/JOURNAL_NATIVE_PROTOCOL)."""

from __future__ import annotations

import os
import socket

SOCKET = "/run/systemd/journal/socket"
#: syslog(3)'s, for the tens of `logging`'s levels.
_PRIORITIES = 7, 7, 6, 4, 3, 2


def is_standard_error() -> bool:
    """See $JOURNAL_STREAM in systemd.exec(5)."""
    found = os.fstat(2)
    return os.environ.get("JOURNAL_STREAM") == f"{found.st_dev}:{found.st_ino}"


def priority(level: int) -> int:
    return _PRIORITIES[min(level // 10, 5)]


def send(address: str, level: int, text: str) -> None:
    """It never waits. OSError."""
    data = text.encode(errors="backslashreplace")
    head = b"SYSLOG_IDENTIFIER=appswitch\nPRIORITY=%d\nMESSAGE\n" % priority(level)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.sendto(head + len(data).to_bytes(8, "little") + data + b"\n", address)
