"""Logs to systemd's journal with its native protocol (systemd.io/JOURNAL_NATIVE_PROTOCOL)."""

import os
import socket

SOCKET = "/run/systemd/journal/socket"
#: The syslog(3) priorities, indexed by the `logging` level divided by ten.
_PRIORITIES = 7, 7, 6, 4, 3, 2


def is_standard_error() -> bool:
    """Return whether standard error is connected to the journal. See $JOURNAL_STREAM in systemd.exec(5)."""
    status = os.fstat(2)
    return os.environ.get("JOURNAL_STREAM") == f"{status.st_dev}:{status.st_ino}"


def priority(level: int) -> int:
    return _PRIORITIES[min(level // 10, 5)]


def send(address: str, level: int, text: str) -> None:
    """Send one message to the journal's socket at `address`, without blocking. Raises OSError."""
    data = text.encode(errors="backslashreplace")
    head = b"SYSLOG_IDENTIFIER=appswitch\nPRIORITY=%d\nMESSAGE\n" % priority(level)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.sendto(head + len(data).to_bytes(8, "little") + data + b"\n", address)
