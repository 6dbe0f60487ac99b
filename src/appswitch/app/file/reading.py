"""Reads the text of an application's files, however an editor has saved them, and that of a FIFO.

The writer of a FIFO has 30 s to deliver the text.
"""

import os
import select
import stat
import time
from collections.abc import Callable
from pathlib import Path

from appswitch.app.file.document import FileError
from appswitch.control.errors import SwitchError
from appswitch.linux import libc
from appswitch.util.text import saved_text

MAX_FILE_SIZE = 1 << 20
#: Seconds for which a FIFO's writer is awaited. A password manager may first ask its user for approval.
FIFO_TIMEOUT = 30.0
_NOTICE_DELAY = 1.0
#: Takes a path and flags, as `os.open` does. It may refuse a file with SwitchError.
Opener = Callable[[str, int], int]


def read_text(path: Path, opener: Opener = os.open, *, on_wait: Callable[[str], object] | None = None) -> str:
    """Return a file's text, with Unix line ends. Raises SwitchError.

    With `on_wait`, the file may also be a FIFO or /dev/null. It is called with a message if the FIFO's writer is slow.
    """
    try:
        with libc.closing_fd(opener(str(path), os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)) as fd:
            status = os.fstat(fd)
            if on_wait and stat.S_ISFIFO(status.st_mode):
                data = _read_fifo(fd, display_path(path), on_wait)
            elif stat.S_ISREG(status.st_mode) or (on_wait and os.path.samestat(status, os.stat(os.devnull))):
                with open(fd, "rb", closefd=False) as file:
                    data = file.read(MAX_FILE_SIZE + 1)
            else:
                raise SwitchError(f"{display_path(path)} is not a regular file: replace it with one")
    except OSError as error:
        raise SwitchError(f"cannot read {display_path(path)}: {error.strerror}") from None
    if len(data) > MAX_FILE_SIZE:
        reason = f"the file is larger than the limit of {MAX_FILE_SIZE >> 20} MiB"
        raise FileError(display_path(path), data.count(b"\n") + 1, reason)
    try:
        return saved_text.decode(data).replace("\r\n", "\n").replace("\r", "\n")
    except saved_text.NotText as error:
        raise FileError(display_path(path), error.line, "this line is not in UTF-8: save the file as UTF-8") from None


def _read_fifo(fd: int, name: str, on_wait: Callable[[str], object]) -> bytes:
    """Read until the writer closes the FIFO, or beyond the size limit. poll(2) reports no hang-up before a writer."""
    poll, data, started_at, has_reported = select.poll(), bytearray(), time.monotonic(), False
    poll.register(fd, select.POLLIN)
    while len(data) <= MAX_FILE_SIZE:
        elapsed = time.monotonic() - started_at
        if elapsed >= FIFO_TIMEOUT:
            raise SwitchError(
                f"{name} is a FIFO, and no program has written and closed it within {FIFO_TIMEOUT:g}s: start or unlock "
                "the program that provides it, or give --env-file none"
            )
        if elapsed >= _NOTICE_DELAY and not has_reported:
            has_reported = True
            on_wait(f"{name} is a FIFO: waiting up to {FIFO_TIMEOUT:g}s for a program to write it")
        if poll.poll(1000 * min(_NOTICE_DELAY, FIFO_TIMEOUT - elapsed)):
            try:
                if not (chunk := os.read(fd, 1 << 16)):
                    break
            except BlockingIOError:  # another reader was faster
                continue
            data += chunk
    return bytes(data)


def display_path(path: Path) -> str:
    """Return the shorter of the relative and the absolute path, for messages."""
    try:
        return min(os.path.relpath(path), str(path), key=len)
    except OSError:  # the current directory is gone
        return str(path)
