"""Turns what a program writes to its terminal into lines for a log. This module does no I/O.

Programs clear the screen, and redraw lines for spinners and progress bars. A log can only grow, so it gets the text
and its colours, but neither the empty lines of a cleared screen nor each frame of an animation. What a program draws on
the alternate screen goes to `full_screen.py`.
"""

import codecs
import re
from collections import deque
from dataclasses import dataclass

from appswitch.app import escapes
from appswitch.app.logs import COLOR, CONTROL, ESCAPE
from appswitch.app.runner.full_screen import FullScreen

#: The size of the terminal that a program is given.
ROWS, COLUMNS = 40, 120
#: A line with more characters is split.
MAX_LINE = 16 << 10
#: The lines of output that are kept to explain a failure.
MAX_LAST_LINES = 20
#: A longer run of empty lines is a way to clear the screen, and is dropped.
_MAX_EMPTY_LINES = 4

_COMMAND = re.compile(f"((?!{COLOR.pattern})(?:{ESCAPE.pattern})|{CONTROL.pattern})")
_CURSOR_COMMAND = re.compile(r"\x1b\[([0-9]{0,5})[0-9;]*([A-Za-z])")
_SCREEN_SWITCH = re.compile(r"\x1b\[\?(?:47|1047|1049)([hl])")
_FULL_SCREEN_COMMAND = re.compile(rf"({ESCAPE.pattern}|[\x00-\x1f\x7f-\x9f])")
_ENCODED_BRAILLE = re.compile(rb"\xe2[\xa0-\xa3]")
_BLANK_LINE = re.compile(r"\n(?:[^\S\n]|\x1b\[[0-9;:]*+m)*+(?=\n)")
_TOO_MANY_EMPTY_LINES = re.compile("\n" * (_MAX_EMPTY_LINES + 2) + "+")
_BRAILLE = "\u2800-\u28ff"
_SPINNER = rf"{_BRAILLE}◐-◓◴-◷|/\\\-"
#: A spinner at the start of a line, perhaps in colour. Several Braille characters in a row are text or a chart.
_LEADING_SPINNER = re.compile(rf"^( *(?:{COLOR.pattern})*)[{_BRAILLE}](?![{_BRAILLE}])((?:{COLOR.pattern})*) ?")
#: npm starts its spinner right after the unfinished last line of a script, and then erases both.
_APPENDED_SPINNER = re.compile(rf"[^\s{_BRAILLE}][{_BRAILLE}]")
_ONLY_SPINNER = re.compile(rf"\s*[{_SPINNER}]?\s*")
#: What changes from one frame of an animation to the next: spinners, numbers, bars and dots.
_ANIMATED = re.compile(rf"[{_SPINNER}\d\s.#=>─-▟]+")


@dataclass(slots=True, eq=False)
class _ScreenRow:
    text: str
    is_frame: bool = False  # it was drawn over another row, so it is likely to be replaced too
    previous: _ScreenRow | None = None  # the reported row that it repeats, while it is held back

    @property
    def words(self) -> str:
        """The text that all frames of an animation have in common."""
        return _ANIMATED.sub("", COLOR.sub("", self.text))


class Screen:
    """The terminal of one process. `feed` and `flush` return the lines to log, which have no command but colours."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._sequences = escapes.WholeSequences()
        self._line = ""
        self._has_returned = False  # the cursor is at the start of the line, so new text replaces it
        self._is_redrawn = False  # the cursor has moved back in this line
        self._is_flushed = False  # the start of this line has been reported already
        self._empty_lines: int | None = None  # those since the last text; None if they are to be dropped
        self._rows: deque[_ScreenRow] = deque(maxlen=3 * ROWS)  # above the cursor, even after a screen of newlines
        self._erased: dict[str, _ScreenRow] = {}  # the rows that are being redrawn, by their words
        self._rows_to_redraw = 0
        self._is_erasing = False  # no row has been written since the cursor moved up
        self._unreported: list[_ScreenRow] = []  # redrawn rows, which are reported if no further frame follows
        self._reported: deque[_ScreenRow] = deque(maxlen=MAX_LAST_LINES + ROWS)
        self._output: list[str] = []
        #: The rows and columns of the terminal.
        self.size = (ROWS, COLUMNS)
        self._full_screen: FullScreen | None = None

    @property
    def is_full(self) -> bool:
        """Whether the program draws on the alternate screen, which `flush` should report at intervals."""
        return self._full_screen is not None

    @property
    def has_unreported_text(self) -> bool:
        return self._full_screen.has_changed if self._full_screen else bool(self._line or self._unreported)

    @property
    def is_animating(self) -> bool:
        """Whether the unreported text is a frame, which `flush` should report only once the program pauses."""
        return self._is_redrawn or bool(self._unreported)

    def last_lines(self) -> tuple[str, ...]:
        """Return the end of the output, without empty lines and replaced frames."""
        return tuple(row.text for row in self._reported)[-MAX_LAST_LINES:]

    def feed(self, data: bytes) -> list[str]:
        """Process output, and return the lines that it completes."""
        data = self._sequences.feed(data)
        has_commands = escapes.has_commands(data)
        has_spinner = not data.isascii() and _ENCODED_BRAILLE.search(data)
        is_ordinary = not (has_commands or has_spinner or escapes.has_controls(data))
        text = self._decoder.decode(data)
        for index, piece in enumerate(_SCREEN_SWITCH.split(text) if has_commands else [text]):
            if index % 2:
                self._switch_screen(to_full=piece == "h")
            elif self._full_screen:
                self._draw(self._full_screen, piece)
            else:
                self._feed_lines(piece, is_ordinary=is_ordinary)
        return self._take_output()

    def flush(self) -> list[str]:
        """Return the unfinished line, such as a prompt, and the last frame. Call this after a pause and at the end."""
        if self._full_screen:
            self._report_full_screen(self._full_screen)
            return self._take_output()
        self._end_line_before_spinner()
        if not _ONLY_SPINNER.fullmatch(COLOR.sub("", self._line)):
            has_returned = self._has_returned
            self._end_line()
            self._is_flushed, self._has_returned = True, has_returned
        self._report_redrawn()
        return self._take_output()

    def _take_output(self) -> list[str]:
        lines, self._output = self._output, []
        return lines

    def _feed_lines(self, text: str, *, is_ordinary: bool) -> None:
        """`is_ordinary` says that the text has no commands but colours and returns, and no spinner."""
        text = text.replace("\r\n", "\n") if "\r" in text else text
        first, *complete = text.split("\n")
        self._feed_line(first)
        if not complete:
            return
        last = complete.pop()
        self._end_line()
        has_returns = text.find("\r", len(first), len(text) - len(last)) >= 0
        if not is_ordinary or has_returns or not self._add_rows_at_once(complete, text):
            for line in complete:
                self._feed_line(line)
                self._end_line()
        self._feed_line(last)

    def _feed_line(self, line: str) -> None:
        for index, piece in enumerate([line] if line.isprintable() else _COMMAND.split(line)):
            if index % 2:
                self._execute(piece)
            elif piece:
                self._write(piece)

    def _add_rows_at_once(self, lines: list[str], text: str) -> bool:
        """Add ordinary lines of `text`, as `_feed_line` would one by one. Return False if they need that."""
        if self._unreported or self._rows_to_redraw or not lines or max(map(len, lines)) > MAX_LINE:
            return False
        if self._erased and any(_ScreenRow(line).words in self._erased for line in lines[: 3 * ROWS]):
            return False
        if len(lines) > 3 * ROWS:  # whatever was erased is out of sight
            self._erased = {}
        empty_before = empty_after = 0
        if _BLANK_LINE.search(text):
            block = _BLANK_LINE.sub("\n", "\n".join(["", *lines, ""]))[1:-1]
            if not block.strip("\n"):
                return False
            empty_before, empty_after = len(block) - len(block.lstrip("\n")), len(block) - len(block.rstrip("\n"))
            lines = _TOO_MANY_EMPTY_LINES.sub("\n", block.strip("\n")).split("\n")
        for _ in range(empty_before):
            self._end_line()
        self._add_row(lines[0])
        rows = list(map(_ScreenRow, lines[max(1, len(lines) - 3 * ROWS) :]))
        self._rows += rows
        self._reported += [row for row in rows if row.text]
        self._output += lines[1:]
        for _ in range(empty_after):
            self._end_line()
        return True

    # the alternate screen ---------------------------------------------------------------------------

    def _switch_screen(self, *, to_full: bool) -> None:
        if to_full != self.is_full:
            self._output = self.flush()
            self._full_screen = FullScreen(self.size) if to_full else None

    def _draw(self, screen: FullScreen, text: str) -> None:
        screen.resize(self.size)
        for index, piece in enumerate(_FULL_SCREEN_COMMAND.split(text)):
            if index % 2:
                screen.execute(piece)
            elif piece:
                screen.write(piece)

    def _report_full_screen(self, screen: FullScreen) -> None:
        lines = screen.take_lines()
        self._output += lines
        self._reported += map(_ScreenRow, lines)

    # the current line -------------------------------------------------------------------------------

    def _write(self, text: str) -> None:
        if self._has_returned and COLOR.sub("", text):
            self._erase_line()
        self._line += text
        while len(self._line) > MAX_LINE:
            self._add_row(self._line[:MAX_LINE])
            self._line = self._line[MAX_LINE:]

    def _execute(self, command: str) -> None:
        """Carry out a control character or an escape sequence, as far as it matters to a log."""
        self._end_line_before_spinner()
        match = _CURSOR_COMMAND.fullmatch(command)
        number, letter = (int(match[1] or 0), match[2]) if match else (0, "")
        if command == "\r" or (letter == "G" and number <= 1):
            self._has_returned = self._is_redrawn = True
        elif command == "\b" or letter == "D":
            self._line, self._is_redrawn = COLOR.sub("", self._line)[: -(number or 1)], True
            if not self._line:
                self._erase_line()
        elif letter in ("K", "J") and (self._has_returned or (letter == "K" and number)):
            self._erase_line()
        elif letter in ("A", "F"):
            self._erase_line()
            self._move_up(number or 1)
        elif letter in ("B", "E"):
            self._end_line()
            self._empty_lines = None
        elif letter in ("C", "G") and not self._has_returned:
            self._write(" ")
        if command in ("\x1bc", "\f") or letter in ("H", "f") or (letter == "J" and number):
            self._clear()

    def _end_line_before_spinner(self) -> None:
        if _APPENDED_SPINNER.fullmatch(self._line[-2:]) and COLOR.sub("", self._line[:-1]).strip():
            self._line, spinner = self._line[:-1], self._line[-1]
            self._end_line()
            self._line = spinner

    def _erase_line(self) -> None:
        if self._is_flushed and self._rows and not self._line:
            self._rows[-1].is_frame = True
            self._move_up(1)
        self._line, self._has_returned, self._is_flushed, self._is_redrawn = "", False, False, True

    def _end_line(self) -> None:
        line = self._line if self._line.isascii() else _LEADING_SPINNER.sub(r"\1\2", self._line)
        visible = COLOR.sub("", line)
        if visible.strip() and not (self._is_redrawn and not self._has_returned and _ONLY_SPINNER.fullmatch(visible)):
            self._add_row(line)
        elif not self._is_flushed:
            self._rows.append(_ScreenRow(""))
            is_meant = not (self._rows_to_redraw or self._unreported or (self._is_redrawn and not self._has_returned))
            self._rows_to_redraw = max(0, self._rows_to_redraw - 1)
            if is_meant and self._empty_lines is not None:
                self._empty_lines += 1
        self._line, self._has_returned, self._is_redrawn, self._is_flushed = "", False, False, False

    # the rows above it ------------------------------------------------------------------------------

    def _clear(self) -> None:
        """Start at the top of the screen. Its text stays in the log, and in the report of a failure."""
        if not self._is_redrawn:
            self._end_line()
        self._erase_line()
        for row in self._rows:
            row.is_frame = False
        self._move_up(len(self._rows))
        self._rows_to_redraw, self._empty_lines = 0, None

    def _move_up(self, count: int) -> None:
        if not self._is_erasing:
            self._erased, self._rows_to_redraw, self._is_erasing = {}, 0, True
        for _ in range(min(count, len(self._rows))):
            row = self._rows.pop()
            self._rows_to_redraw += 1
            if row in self._unreported:
                self._unreported.remove(row)
            elif row.is_frame and row in self._reported:
                self._reported.remove(row)
            if row.text:
                self._erased[row.words] = row.previous or row
        self._empty_lines = None

    def _add_row(self, text: str) -> None:
        """Report a finished line, or hold it back if it only repeats an erased one."""
        row = _ScreenRow(text, is_frame=self._rows_to_redraw > 0)
        self._rows_to_redraw, self._is_erasing = max(0, self._rows_to_redraw - 1), False
        self._rows.append(row)
        row.previous = self._erased.pop(row.words, None) if self._erased else None
        if row.previous:
            self._unreported.append(row)
            return
        self._report_redrawn()
        if self._empty_lines and self._empty_lines <= _MAX_EMPTY_LINES:
            self._output += [""] * self._empty_lines
        self._output.append(text)
        self._reported.append(row)
        self._empty_lines = 0

    def _report_redrawn(self) -> None:
        for row in self._unreported:
            assert row.previous is not None
            if not row.is_frame or row.text != row.previous.text:
                self._output.append(row.text)
            if row.previous in self._reported:
                self._reported.remove(row.previous)
            self._reported.append(row)
            row.previous = None
        self._unreported.clear()
