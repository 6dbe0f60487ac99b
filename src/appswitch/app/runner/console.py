"""The pseudo-terminal of a start command, and the commands that show it on their own terminals (*viewers*).

The runner has the role of the user's shell: it leads the terminal's session, and the command is its foreground job. If
the command led the session itself, Ctrl-Z could not stop it, and its exit would hang up on a server that it has left
running. The terminal lasts as long as the runner, so viewers stay attached across a restart.
"""

import fcntl
import os
import select
import signal
import termios
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from appswitch.app import escapes
from appswitch.app.runner.clients import CommandConnection
from appswitch.app.runner.screen import COLUMNS, ROWS
from appswitch.linux.events.event_loop import EventLoop
from appswitch.linux.events.timers import Timer

#: Bytes: of output that is handled at once, of output that is kept for a new viewer, and of input that waits.
_BATCH_SIZE, _MAX_RECENT, _MAX_UNSENT = 256 << 10, 64 << 10, 1 << 20
#: Limits the batches after an exit, because a leftover process may keep writing.
MAX_FINAL_BATCHES = 16
#: Seconds for which a program sees another size so that it redraws: after its next output, and at most.
_REDRAW_DELAY, _REDRAW_TIMEOUT = 0.15, 2.0
_IUTF8 = 0o40000


def read_batch(fd: int) -> bytes:
    """Read what a non-blocking terminal has, which gives 4 KiB at a time. Raises EOFError if nobody has it open."""
    data = bytearray()
    try:
        while len(data) < _BATCH_SIZE and (chunk := os.read(fd, _BATCH_SIZE >> 2)):
            data += chunk
    except BlockingIOError:
        return bytes(data)
    except OSError:
        pass
    if not data:
        raise EOFError
    return bytes(data)


@contextmanager
def _from_background() -> Iterator[None]:
    """Let this process change the terminal although another group has it. A job may have made that impossible."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTOU])
    try:
        with suppress(termios.error):
            yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class Console:
    """The runner's controlling terminal, of which it can have only one. The constructor raises OSError."""

    def __init__(self, loop: EventLoop, *, is_sandboxed: bool) -> None:
        self._loop = loop
        if os.getsid(0) != os.getpid():
            os.setsid()
        self._master, self.job_fd = os.openpty()
        fcntl.ioctl(self.job_fd, termios.TIOCSCTTY, 0)
        os.set_blocking(self._master, False)
        self._initial_modes = termios.tcgetattr(self._master)
        self._initial_modes[tty.IFLAG] |= _IUTF8
        self.size = (ROWS, COLUMNS)
        self.modes = escapes.TerminalModes()
        self._sequences = escapes.WholeSequences()
        self._filter = escapes.SandboxFilter() if is_sandboxed else None
        #: The size of each viewer's terminal. The last viewer is the one that answers the program's requests.
        self.viewers: dict[CommandConnection, tuple[int, int]] = {}
        self._lagging: set[CommandConnection] = set()
        self._recent = self._unsent = b""
        self.on_output: Callable[[bytes], None] = lambda _: None
        self._size_timer, self._awaits_redraw = Timer(loop, self._apply_size), False
        self._events, self._has_hung_up = select.EPOLLIN, False
        loop.watch(self._master, self._events, self._on_ready)

    # the job ----------------------------------------------------------------------------------------

    def adopt(self, size: tuple[int, int], erase_key: int) -> None:
        """Let the next process find the size and the Backspace key of the user's terminal."""
        self.size = self.size if self.viewers else size
        self._initial_modes[tty.CC][termios.VERASE] = bytes([erase_key])

    def begin(self, on_output: Callable[[bytes], None]) -> None:
        """Prepare the terminal for a new process, whose output also goes to `on_output`."""
        self.end()
        self.on_output = on_output
        with _from_background():
            termios.tcflush(self.job_fd, termios.TCIFLUSH)
            termios.tcsetattr(self._master, termios.TCSANOW, self._initial_modes)
        self._restart_output()
        self._apply_size()

    def take(self) -> None:
        """Make the caller's process group the foreground job. Call this in the new process."""
        with _from_background():
            os.tcsetpgrp(0, os.getpid())

    def drain(self) -> None:
        """Pass on all output that is waiting."""
        for _ in range(MAX_FINAL_BATCHES):
            if not self._read():
                break

    def end(self) -> None:
        """Undo what the last process has done to the viewers' terminals."""
        self.drain()
        for viewer in self.viewers:
            viewer.send_output(self.modes.leaving())
        self.modes, self._sequences = escapes.TerminalModes(), escapes.WholeSequences()
        self._recent = self._unsent = b""
        self.on_output = lambda _: None

    @property
    def reads_single_keys(self) -> bool:
        return not termios.tcgetattr(self._master)[tty.LFLAG] & termios.ICANON

    def write(self, keys: bytes) -> bool:
        """Type to the job. Return False if it has left too much unread."""
        if len(self._unsent) > _MAX_UNSENT:
            return False
        self._unsent += keys
        self._write()
        return True

    # the viewers ------------------------------------------------------------------------------------

    def attach(self, viewer: CommandConnection, size: tuple[int, int], *, has_seen_lines: bool = False) -> None:
        """Show the terminal to a viewer, or note its new size."""
        is_new = viewer not in self.viewers
        self.viewers[viewer] = size
        self._apply_size()
        if is_new:
            viewer.on_drained = lambda: self._on_drained(viewer)
            self._redraw(viewer, 1 if has_seen_lines else size[0] - 2)

    def detach(self, viewer: CommandConnection) -> None:
        if self.viewers.pop(viewer, None):
            self._lagging.discard(viewer)
            self._apply_size()
            self._watch()
            if not self.viewers:
                self._restart_output()

    def activate(self, viewer: CommandConnection) -> None:
        """Let this viewer's terminal answer from now on, because the user types there."""
        self.viewers[viewer] = self.viewers.pop(viewer)

    def _redraw(self, viewer: CommandConnection, rows: int) -> None:
        """Repeat the last rows of the output. A full-screen program is also made to draw its whole screen."""
        recent = escapes.since_clear(self._recent)
        recent = escapes.without_mode_changes(escapes.without_requests(recent))
        if not self.modes.is_full_screen:
            viewer.send_output(self.modes.entering() + b"\n".join(recent.split(b"\n")[-max(rows, 1) :]))
            return
        viewer.send_output(self.modes.entering() + b"\x1b[H\x1b[2J" + recent)
        # Most such programs ignore a SIGWINCH unless the size has changed.
        termios.tcsetwinsize(self._master, (self.size[0], max(1, self.size[1] - 1)))
        self._awaits_redraw = True
        self._size_timer.start(_REDRAW_TIMEOUT)

    def _apply_size(self) -> None:
        """Give the terminal the largest size that fits on all viewers. Without any, it keeps its size."""
        if sizes := self.viewers.values():
            self.size = (min(rows for rows, _ in sizes), min(columns for _, columns in sizes))
        self._awaits_redraw = False
        self._size_timer.cancel()
        termios.tcsetwinsize(self._master, self.size)

    def _restart_output(self) -> None:
        """Undo a Ctrl-S. TCOON alone undoes only a TCOOFF."""
        with _from_background():
            termios.tcflow(self.job_fd, termios.TCOOFF)
            termios.tcflow(self.job_fd, termios.TCOON)

    def _on_drained(self, viewer: CommandConnection) -> None:
        if viewer in self._lagging:
            self._lagging.remove(viewer)
            self._redraw(viewer, self.size[0])
        self._watch()

    # copying ----------------------------------------------------------------------------------------

    def _watch(self) -> None:
        """A slow terminal of `up` holds the job back, as it would natively. One of `attach` misses output instead."""
        is_throttled = any(viewer.sustains and viewer.is_behind for viewer in self.viewers)
        events = (0 if is_throttled else select.EPOLLIN) | (select.EPOLLOUT if self._unsent else 0)
        if events != self._events and not self._has_hung_up:
            self._events = events
            self._loop.change(self._master, events)

    def _on_ready(self, events: int) -> None:
        if events & select.EPOLLOUT:
            self._write()
        if events & ~select.EPOLLOUT:
            self._read()

    def _write(self) -> None:
        with suppress(OSError):
            self._unsent = self._unsent[os.write(self._master, self._unsent) :]
        self._watch()

    def _read(self) -> bool:
        try:
            data = read_batch(self._master)
        except EOFError:  # a program has hung up the terminal
            self._loop.forget(self._master)
            self._has_hung_up = True
            return False
        if data:
            output = self._sequences.feed(data)
            self._show(output)
            self.on_output(output)
        return bool(data)

    def _show(self, output: bytes) -> None:
        if self._filter:
            output = self._filter.feed(output)
        self.modes.feed(output)
        self._recent = (self._recent + output[-_MAX_RECENT:])[-_MAX_RECENT:]
        if self._awaits_redraw:
            self._awaits_redraw = False
            self._size_timer.start(_REDRAW_DELAY)
        if not self.viewers and (answers := escapes.answers(output)):
            self.write(answers)
        for index, viewer in enumerate(reversed(self.viewers)):
            if viewer.is_behind and not viewer.sustains:
                self._lagging.add(viewer)
            if viewer not in self._lagging:
                viewer.send_output(escapes.without_requests(output) if index else output)
        self._watch()
