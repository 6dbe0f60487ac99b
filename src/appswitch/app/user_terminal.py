"""Shows a start command's terminal on the user's, for `appswitch app up` and `attach`.

While this job is in the foreground, the terminal is raw, and the runner gets every key. In the background, and for a
part without a terminal, the command prints lines and reads lines as it does for any other part.
"""

import os
import signal
import termios
import time
import tty
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from appswitch.app import escapes, keyboard, logs
from appswitch.app.keyboard import Keyboard
from appswitch.app.output import OutputClosed, Printer, write_all
from appswitch.app.session import Session

DETACH_KEY_NAME = "Ctrl-]"
WITHOUT_TERMINAL = (
    "the command was started without a terminal, so it gets only whole lines: for single keys, run "
    "`appswitch app down`, then `appswitch app up` here"
)
_DETACH_KEY = escapes.key_pattern(escapes.CTRL_BRACKET)
#: The signals that would end this process without restoring the terminal, unless the command handles them.
_FATAL_SIGNALS = (signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM)
_MAX_MESSAGES = 200
#: Seconds for which the line about the key that detaches is seen, before a full-screen program covers it.
_GREETING_TIME = 1.0


class UserTerminal(Keyboard):
    """Standard input and output, which are the controlling terminal. `has_ended` tells of the key that detaches.

    Without `can_detach`, the request `up` has already made this command a viewer if it was in the foreground.
    """

    def __init__(self, session: Session, *, can_detach: bool) -> None:
        super().__init__(session.send_line)
        self._session = session
        self._can_detach = can_detach
        self._has_seen_lines = not can_detach
        #: The size that the runner was last told, which is None to detach. That of the request `up` is not known.
        self._size: tuple[int, int] | None = None if can_detach else (0, 0)
        self._saved_modes: list[Any] | None = None
        self._modes = escapes.TerminalModes()
        self._is_in_line = False
        self._messages: list[str] = []
        self._must_suspend = False
        self._previous_handlers: dict[int, Any] = {}
        #: Whether the user has seen output as the program wrote it.
        self.has_shown_output = False

    @classmethod
    def open(cls, session: Session, *, can_detach: bool) -> UserTerminal:
        """Handle the terminal's signals, and show the session's output there, until `close`."""
        terminal = cls(session, can_detach=can_detach)
        terminal._handle_signals()
        session.view(terminal._show, terminal._request_suspension)
        return terminal

    def _handle_signals(self) -> None:
        self._handle(signal.SIGWINCH, lambda *_: self._session.wake())
        self._handle(signal.SIGCONT, self._on_continue)
        if signal.getsignal(signal.SIGTSTP) == signal.SIG_DFL:
            self._handle(signal.SIGTSTP, lambda *_: self._request_suspension())
        for number in _FATAL_SIGNALS:
            if signal.getsignal(number) == signal.SIG_DFL:
                self._handle(number, self._on_fatal_signal)

    @property
    def is_ours(self) -> bool:
        return self._saved_modes is not None or super().is_ours

    @property
    def is_full_screen(self) -> bool:
        return self._modes.is_full_screen

    def prepare(self) -> None:
        """Follow any change of the job's place, of the terminal's size, and of whether the part has a terminal."""
        if self._must_suspend:
            self._suspend()
        if self.fd is None or not keyboard.is_foreground():
            self._give_back()
            self._tell_size(None)
            return
        if self._session.has_terminal:
            self._take()
            self._tell_size(keyboard.terminal_size())

    def read(self) -> None:
        if self._saved_modes is None:
            super().read()
            return
        if (keys := self._read_available()) is None:
            return
        if not keys:  # the terminal has hung up
            self.has_ended = True
            self.close()
        elif self._can_detach and (match := _DETACH_KEY.search(keys)):
            keys, self.has_ended = keys[: match.start()], True
        if keys:
            self._session.notify("keys", text=keys.decode("latin-1"))

    def print_message(self, text: str) -> None:
        """Print whole lines of AppSwitch's own. They wait while the program has the screen or is within a line."""
        self._messages = [*self._messages, text][-_MAX_MESSAGES:]
        if not (self._modes.is_full_screen or self._is_in_line):
            self._print_messages()

    def close(self) -> None:
        self._give_back()
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)
        self._previous_handlers.clear()
        super().close()

    def _show(self, output: bytes) -> None:
        if self._saved_modes is None:
            if self.fd is None or not keyboard.is_foreground():
                return
            self._take()
        was_full_screen = self._modes.is_full_screen
        self._modes.feed(output)
        if self._can_detach and self._modes.is_full_screen and not self.has_shown_output:
            time.sleep(_GREETING_TIME)
        self.has_shown_output = True
        start = output.rfind(b"\n") + 1
        if start and self._messages and not (was_full_screen or self._modes.is_full_screen):
            write_all(1, output[:start])
            self._print_messages()
            write_all(1, output[start:])
        else:
            write_all(1, output)
        if was_full_screen or self._modes.is_full_screen:
            self._is_in_line = False
        else:
            has_text = bool(logs.ESCAPE.sub("", output[start:].decode(errors="replace")).strip("\r"))
            self._is_in_line = has_text or (self._is_in_line and not start)

    def _print_messages(self) -> None:
        text, self._messages = "".join(self._messages), []
        write_all(1, (text.replace("\n", "\r\n") if self._saved_modes else text).encode(errors="backslashreplace"))

    def _tell_size(self, size: tuple[int, int] | None) -> None:
        if size != self._size and self._session.has_terminal:
            self._size = size
            self._session.notify("terminal", size=size, has_seen_lines=self._has_seen_lines)
            self._has_seen_lines = True

    def _take(self) -> None:
        if self._saved_modes is None:
            with suppress(termios.error):
                self._saved_modes = termios.tcgetattr(0)
                tty.setraw(0, termios.TCSADRAIN)

    def _give_back(self) -> None:
        """Undo the program's modes and ours, and print the messages that have waited."""
        saved, self._saved_modes = self._saved_modes, None
        if saved is None:
            return
        leaving, self._modes = self._modes.leaving(), escapes.TerminalModes()
        with suppress(OutputClosed):
            write_all(1, leaving + (b"\r\n" if self._is_in_line else b""))
        self._is_in_line = False
        if keyboard.is_foreground():  # otherwise the shell has the terminal, in modes of its own
            with suppress(termios.error):
                # The shell must not get the answers to a sandbox's requests.
                termios.tcsetattr(0, termios.TCSAFLUSH if self._session.sandbox_digest else termios.TCSADRAIN, saved)
        with suppress(OutputClosed):
            self._print_messages()

    def _request_suspension(self) -> None:
        self._must_suspend = True
        self._session.wake()

    def _suspend(self) -> None:
        """Stop this job until the shell continues it, and then continue the command."""
        is_by_key = self._saved_modes is not None
        self._must_suspend = False
        self._give_back()
        self._tell_size(None)
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        os.kill(0 if is_by_key else os.getpid(), signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, handler)
        self.prepare()
        self._session.notify("resume")

    def _handle(self, number: int, handler: Callable[[int, Any], object]) -> None:
        self._previous_handlers[number] = signal.signal(number, handler)

    def _on_continue(self, _number: int, _frame: object) -> None:
        """After SIGSTOP, the shell has put the terminal into its own modes."""
        if self._saved_modes is not None and keyboard.is_foreground():
            with suppress(termios.error):
                tty.setraw(0, termios.TCSADRAIN)
        self._session.wake()

    def _on_fatal_signal(self, number: int, _frame: object) -> None:
        self.close()
        signal.raise_signal(number)


class MessagePrinter(Printer):
    """Prints to standard output, between the output of a start command once there is a `terminal`."""

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(names, 1)
        self.terminal: UserTerminal | None = None

    def write(self, text: str) -> None:
        if self.terminal and text:
            self.terminal.print_message(text)
        else:
            super().write(text)
