"""`appswitch app attach`: shows the output of running parts, and passes typed lines to them, as to a debugger.

If a start command has a terminal, this command shows that instead, and passes on every key. It never sustains the
application, so leaving it stops nothing.
"""

import os
import signal
import time
from collections.abc import Sequence
from contextlib import closing, suppress

from appswitch.app import access, keyboard, logs, plan, status
from appswitch.app.copy.apply import handling_signals
from appswitch.app.copy.locate import Locator
from appswitch.app.file import start_command
from appswitch.app.file.document import format_names
from appswitch.app.keyboard import Keyboard, PipedInput
from appswitch.app.logs import LogLine
from appswitch.app.output import Printer
from appswitch.app.session import Session
from appswitch.app.store.state import StateDir
from appswitch.app.user_terminal import DETACH_KEY_NAME, WITHOUT_TERMINAL, MessagePrinter, UserTerminal
from appswitch.cli.commands.app import arguments
from appswitch.cli.main import print_stderr
from appswitch.cli.parsing.options import Values
from appswitch.control.errors import SwitchError

#: The number of earlier lines that are shown of a single part, and of each of several.
_CONTEXT_LINES, _CONTEXT_LINES_OF_EACH = 10, 3
#: After the end of piped input: the seconds without output that end the command, and the most that it waits.
_QUIET_TIME, _MAX_ANSWER_TIME = 1.0, 10.0


def attach(values: Values, args: list[str]) -> int:
    """Attach to the named part, or else to those that wait at a debugger's prompt, or else to all."""
    locator = Locator(arguments.parse(values))
    copy = locator.run().state
    access.check_caller(copy.run_dir)
    if (sock := copy.connect()) is None:
        raise SwitchError(locator.copies.not_running_message(copy.name))
    output: list[LogLine] = []
    with closing(Session(copy, sock, lambda _, lines: output.extend(lines))) as session:
        session.send("watch")
        session.wait(lambda: True)
        keys = _select(session, copy.name, args)
        session.send("watch", follow=keys)
        session.wait(lambda: True)
        with suppress(KeyboardInterrupt), handling_signals(_interrupt, [signal.SIGINT]):
            is_on_terminal = keyboard.has_terminal(0) and keyboard.has_terminal(1)
            if is_on_terminal and session.has_terminal:
                _attach_terminal(session, keys, output)
            else:
                if is_on_terminal and start_command.is_command(session.file):
                    print_stderr(WITHOUT_TERMINAL)
                _attach_lines(copy, session, keys, output)
    if session.is_closed or not _running(session, keys):
        return print_stderr(f"{format_names(keys)} no longer {'runs' if len(keys) == 1 else 'run'}")
    return print_stderr(f"detached: {copy.name} keeps running")


def _attach_terminal(session: Session, keys: Sequence[str], output: list[LogLine]) -> None:
    print_stderr(f"attached to {format_names(keys)}; {DETACH_KEY_NAME} detaches, and Ctrl-C goes to the command")
    printer = MessagePrinter(keys)
    with closing(UserTerminal.open(session, can_detach=True)) as printer.terminal:
        session.keyboard = printer.terminal
        _relay(session, keys, printer, output, time.time())


def _attach_lines(copy: StateDir, session: Session, keys: Sequence[str], output: list[LogLine]) -> None:
    since = time.time()
    printer = Printer((row.name for row in session.rows if row.key in keys), 1)
    with closing((Keyboard if os.isatty(0) else PipedInput)(session.send_line)) as session.keyboard:
        hint = "; Ctrl-C detaches, and stops nothing" if os.isatty(0) else ""
        print_stderr(f"attached to {format_names(keys)}{hint}")
        printer.lines(_earlier_lines(copy, session, keys, since))
        _relay(session, keys, printer, output, since)


def _interrupt(_signum: int, _frame: object) -> None:
    raise KeyboardInterrupt


def _select(session: Session, name: str, args: Sequence[str]) -> list[str]:
    """Return the keys of the parts to attach to. Raises SwitchError if none of them can take input."""
    if session.is_closed or session.is_ending:
        raise SwitchError(f"{name} is stopping: start it again with `appswitch app up`")
    keys = plan.select({row.key: row.label for row in session.rows}, args)
    if not (running := _running(session, keys)):
        raise SwitchError(f"{args[0] if args else name} is not running: start it with `appswitch app up`")
    waiting = [key for key in running if any(prompt.key == key for prompt in session.prompts)]
    return waiting if waiting and not args else running


def _running(session: Session, keys: Sequence[str]) -> list[str]:
    """Return those of the parts that have a process, or will have one again."""
    active = {row.key for row in session.rows if row.pid or row.state in (status.WAITING, status.RESTARTING)}
    return [key for key in keys if key in active]


def _earlier_lines(copy: StateDir, session: Session, keys: Sequence[str], until: float) -> list[LogLine]:
    """Return the last lines of these parts. Those of a part that waits at a prompt end with that prompt."""
    count = _CONTEXT_LINES if len(keys) == 1 else _CONTEXT_LINES_OF_EACH
    prompts = [prompt for prompt in session.prompts if prompt.key in keys]
    others = [key for key in keys if all(prompt.key != key for prompt in prompts)]
    lines = list(logs.read(copy.logs, others, count, until))
    for prompt in sorted(prompts, key=lambda prompt: prompt.time):  # the latest one gets the input
        lines += logs.read(copy.logs, [prompt.key], _CONTEXT_LINES, prompt.time)
        lines.append(LogLine(prompt.time, prompt.name, prompt.text))
    return lines


def _relay(session: Session, keys: Sequence[str], printer: Printer, output: list[LogLine], since: float) -> None:
    """Print the `output` that is newer than `since`, until the parts have stopped or the input has ended."""
    reader = session.keyboard
    assert reader is not None

    def is_over() -> bool:
        return session.is_closed or not _running(session, keys)

    def print_output() -> None:
        printer.lines(line for line in output if round(line.time, 6) > since)
        output.clear()

    while not (is_over() or reader.has_ended):
        session.wait(lambda: bool(output) or is_over() or reader.has_ended)
        print_output()
    deadline = time.monotonic() + _MAX_ANSWER_TIME
    while isinstance(reader, PipedInput) and not is_over() and time.monotonic() < deadline:
        if not session.wait(lambda: bool(output) or is_over(), _QUIET_TIME):
            break
        print_output()
