"""The caller's terminal, and the pseudo-terminal that takes its place for a sandbox with a session of its own.

The outer process copies between the two while the command runs. When it exits, the pseudo-terminal hangs up, so no
process that remains can read what the user types later.
"""

import fcntl
import os
import select
import termios
import tty
from contextlib import suppress
from typing import Any

from appswitch.linux.process import inherited

_CHUNK_SIZE = 1 << 14
#: Limits the reads after the command's exit, because a process that remains may keep writing.
_MAX_FINAL_READS = 64
#: Milliseconds between two looks whether a job in the background has got the terminal.
_BACKGROUND_INTERVAL = 200


class TerminalRelay:
    """A new pseudo-terminal for the descriptors `replaced`, which lead to the caller's terminal. Raises OSError."""

    def __init__(self, replaced: list[int]) -> None:
        self._replaced = replaced
        #: Without input, the sandbox has no controlling terminal, so that a prompt fails instead of waiting forever.
        self.has_input = 0 in replaced
        self._is_reading = self.has_input
        self._output = next(fd for fd in (1, 2, *replaced) if fd in replaced)
        #: Otherwise the other commands of a pipeline print there too, so the caller's terminal keeps translating.
        self._has_raw_output = self.has_input and 1 in replaced
        self._saved_modes: list[Any] | None = None
        self._unsent = self._last_typed = b""
        self._master, self._slave = os.openpty()
        os.set_blocking(self._master, False)
        with suppress(termios.error):
            modes = termios.tcgetattr(replaced[0])
            if not self._has_raw_output:
                modes[tty.OFLAG] &= ~termios.OPOST
            termios.tcsetattr(self._slave, termios.TCSANOW, modes)
        self.copy_size()

    def attach(self) -> None:
        """Put the new terminal in the place of the caller's. Call this in the leader of the new session."""
        if self.has_input:
            fcntl.ioctl(self._slave, termios.TIOCSCTTY, 0)
        for fd in self._replaced:
            os.dup2(self._slave, fd)

    def descriptors(self) -> list[int]:
        """Return those that the outer process needs. With the slave among them, the master never reports a hangup."""
        return [self._master, self._slave, self._output, *([0] if self.has_input else [])]

    def copy_size(self) -> None:
        with suppress(OSError):
            fcntl.ioctl(self._master, termios.TIOCSWINSZ, fcntl.ioctl(self._output, termios.TIOCGWINSZ, bytes(8)))

    def wait(self, poll: select.poll) -> dict[int, int]:
        """Wait for the descriptors of `poll` and for its own, copy what is ready, and return the events."""
        is_waiting = self._is_reading and _is_background(0)
        if self._is_reading and not is_waiting:
            self._make_raw()
            if not self._unsent:
                poll.register(0, select.POLLIN)
        poll.register(self._master, select.POLLIN | (select.POLLOUT if self._unsent else 0))
        ready = dict(poll.poll(_BACKGROUND_INTERVAL if is_waiting else None))
        if self.has_input and 0 in ready:
            self._read_input()
        if self._unsent:
            with suppress(BlockingIOError):
                self._unsent = self._unsent[os.write(self._master, self._unsent) :]
        self._copy_output()
        return ready

    def was_typed(self, key: int) -> bool:
        """Return once whether the last input had the control character with this index, such as VINTR."""
        typed, self._last_typed = self._last_typed, b""
        return termios.tcgetattr(self._slave)[tty.CC][key] in typed

    def finish(self) -> None:
        """Print the remaining output, and restore the caller's terminal. A later `wait` takes it again."""
        for _ in range(_MAX_FINAL_READS):
            if not self._copy_output():
                break
        if self._saved_modes is not None and not _is_background(0):
            with suppress(termios.error):
                termios.tcsetattr(0, termios.TCSADRAIN, self._saved_modes)
        self._saved_modes = None

    def _make_raw(self) -> None:
        if self._saved_modes is not None:
            return
        with suppress(termios.error):
            self._saved_modes = termios.tcgetattr(0)
            modes = termios.tcgetattr(0)
            tty.cfmakeraw(modes)
            if not self._has_raw_output:
                modes[tty.OFLAG] = self._saved_modes[tty.OFLAG]
            termios.tcsetattr(0, termios.TCSADRAIN, modes)
        self.copy_size()

    def _read_input(self) -> None:
        try:
            self._unsent = self._last_typed = os.read(0, _CHUNK_SIZE)
        except BlockingIOError:
            return
        except OSError:
            self._unsent = b""
        if not self._unsent and not _is_background(0):  # the terminal has hung up
            self._is_reading = False
            self._unsent = termios.tcgetattr(self._slave)[tty.CC][termios.VEOF]

    def _copy_output(self) -> bool:
        """Copy some output, and return whether there was any."""
        try:
            data = os.read(self._master, _CHUNK_SIZE)
        except OSError:
            return False
        writable = select.poll()
        writable.register(self._output, select.POLLOUT)
        with suppress(OSError):  # the terminal has hung up
            while data and writable.poll():
                with suppress(BlockingIOError):
                    data = data[os.write(self._output, data) :]
        return True


def open_relay() -> TerminalRelay | None:
    """Return a relay for the caller's terminal, or None if the command inherits no descriptor of it. Raises OSError."""
    terminals = [fd for fd in inherited.descriptors() if os.isatty(fd)]
    devices = {os.fstat(fd).st_rdev for fd in terminals if fd <= 2}
    replaced = [fd for fd in terminals if os.fstat(fd).st_rdev in devices or _foreground_group(fd) is not None]
    return TerminalRelay(replaced) if replaced else None


def open_controlling() -> int:
    """Return a descriptor of the controlling terminal, or -1 if there is none."""
    try:
        return os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
    except OSError:
        return -1


def is_foreground(terminal: int) -> bool:
    return _foreground_group(terminal) == os.getpgrp()


def take_back(terminal: int) -> None:
    """Give the terminal to this process's group, if a group that no longer exists has it."""
    with suppress(OSError):
        try:
            if group := _foreground_group(terminal):
                os.killpg(group, 0)
        except ProcessLookupError:
            os.tcsetpgrp(terminal, os.getpgrp())


def _is_background(terminal: int) -> bool:
    return _foreground_group(terminal) not in (None, os.getpgrp())


def _foreground_group(terminal: int) -> int | None:
    """Return the group that has the terminal, or None if it is not this process's controlling one."""
    try:
        return os.tcgetpgrp(terminal)
    except OSError:
        return None
