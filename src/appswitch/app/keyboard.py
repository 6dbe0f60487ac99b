"""Reads the lines that the user types while `appswitch app up` or `attach` runs in the foreground of a terminal.

The terminal's mode is not changed here, so it echoes and edits lines, and turns Ctrl-C and Ctrl-Z into signals.
`user_terminal.py` passes on single keys instead.
"""

import os
import signal
import termios
import tty
from collections.abc import Callable
from contextlib import suppress

#: Seconds between checks of whether the terminal is ours again. No signal tells a running job of `fg`.
POLL_INTERVAL = 0.25
_MAX_LINE = 4096
_DEFAULT_SIZE = (24, 80)


def is_foreground() -> bool:
    """Return whether standard input is the controlling terminal, and this job has it."""
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return False


def has_terminal(fd: int) -> bool:
    """Return whether a descriptor leads to the controlling terminal."""
    try:
        os.tcgetpgrp(fd)
    except OSError:
        return False
    return True


def terminal_size() -> tuple[int, int]:
    """Return the rows and columns of standard input."""
    with suppress(termios.error):
        if all(size := termios.tcgetwinsize(0)):
            return size
    return _DEFAULT_SIZE


def describe_terminal() -> dict[str, object] | None:
    """Return what a runner needs to know of this command's terminal, or None if there is none."""
    if not has_terminal(0):
        return None
    return {
        "size": terminal_size(),
        "erase_key": ord(termios.tcgetattr(0)[tty.CC][termios.VERASE]),
        "shows_output": has_terminal(1),
        "is_foreground": is_foreground(),
    }


class Keyboard:
    """Calls `on_line` with each typed line. It reads nothing unless stdin is the controlling terminal."""

    def __init__(self, on_line: Callable[[bytes], None]) -> None:
        self._on_line = on_line
        #: Whether Ctrl-D was typed. It is never passed on, because file watchers exit at the end of their input.
        self.has_ended = False
        self.fd: int | None = None
        with suppress(OSError):
            self.fd = self._open()

    def _open(self) -> int:
        os.tcgetpgrp(0)
        return os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)  # stdin's own flags are shared with the shell

    @property
    def is_ours(self) -> bool:
        """Whether this job is in the foreground, and no program such as a pager is reading single keys."""
        try:
            has_lines = termios.tcgetattr(0)[tty.LFLAG] & termios.ICANON
            return self.fd is not None and bool(has_lines) and is_foreground()
        except termios.error:  # the terminal is gone
            return False

    def prepare(self) -> None:
        """Is called before each wait for input."""

    def read(self) -> None:
        """Pass on a line, if there is one."""
        if line := self._read_available():
            self._on_line(line)
        elif line is not None:
            self.has_ended = True

    def _read_available(self) -> bytes | None:
        if self.fd is None or not self.is_ours:
            return None
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTIN])  # the job may just have left the foreground
        try:
            return os.read(self.fd, _MAX_LINE)
        except OSError:
            return None
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def close(self) -> None:
        if self.fd is not None:
            os.close(self.fd)
            self.fd = None


class PipedInput(Keyboard):
    """Reads a stdin that is no terminal, until its end. `on_line` may get several lines at once."""

    def __init__(self, on_line: Callable[[bytes], None]) -> None:
        super().__init__(on_line)
        self.has_ended = self.fd is None
        self._is_in_line = False

    def _open(self) -> int:
        return os.dup(0)

    @property
    def is_ours(self) -> bool:
        return True

    def read(self) -> None:
        assert self.fd is not None
        try:
            data = os.read(self.fd, _MAX_LINE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data or self._is_in_line:
            self._on_line(data or b"\n")
        self._is_in_line = not data.endswith(b"\n")
        if not data:
            self.has_ended = True
            self.close()
