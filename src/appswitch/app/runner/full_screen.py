"""Turns what a full-screen program draws into lines for a log. This module does no I/O.

Such a program redraws single cells in any order, so its output is applied to a grid. The log gets the text that is new
on that grid, pane by pane, without frames and colours.
"""

import re
import unicodedata
from collections import Counter

_CSI = re.compile(r"\x1b\[([0-9]{0,5})(?:;([0-9]{0,5}))?[0-9;]*([@-~])")
#: What separates panes that lie side by side, and what else frames and scroll bars are drawn with.
_PANE_BORDER = re.compile("[│┃║╎╏┆┇┊┋]")
_FRAME = " " + "".join(map(chr, range(0x2500, 0x25A0)))
#: What changes in a clock, a counter or a spinner.
_ANIMATED = re.compile(r"[\d\s.⠀-⣿◐-◓◴-◷|/\\\-─-▟]+")
#: The characters that stand for lines in the terminal's graphic character set.
_GRAPHICS = str.maketrans("jklmnqtuvwx", "┘┐┌└┼─├┤┴┬│")
_TAB_WIDTH = 8


class FullScreen:
    """The alternate screen of a terminal."""

    def __init__(self, size: tuple[int, int]) -> None:
        self._grid: list[list[str]] = []
        self._row = self._column = self._top = self._bottom = self._width = 0
        self._saved_cursor = (0, 0)
        self._draws_lines = False
        self._last_character = " "
        #: The text that was last taken, by its row and its pane.
        self._taken: dict[tuple[int, int], str] = {}
        self.has_changed = False
        self.resize(size)

    def resize(self, size: tuple[int, int]) -> None:
        rows, columns = size
        if (rows, columns) != (len(self._grid), self._width):
            kept = [*self._grid, *[[]] * rows][:rows]
            self._grid = [[*row, *" " * columns][:columns] for row in kept]
            self._width, self._top, self._bottom = columns, 0, rows - 1
            self._move(self._row, self._column)

    def take_lines(self) -> list[str]:
        """Return the text that has appeared since the last call. Text that has only moved, or counts, is not new."""
        self.has_changed = False
        texts = {
            (number, pane): text
            for number, row in enumerate(self._grid)
            for pane, cells in enumerate(_PANE_BORDER.split("".join(row)))
            if (text := cells.strip(_FRAME))
        }
        if not texts:  # the screen is about to be drawn again
            return []
        earlier, self._taken = self._taken, texts
        remaining = Counter(earlier.values())
        lines = []
        for place in sorted(texts, key=lambda place: place[::-1]):
            text = texts[place]
            remaining[text] -= 1
            if remaining[text] < 0 and _ANIMATED.sub("", text) != _ANIMATED.sub("", earlier.get(place, "")):
                lines.append(text)
        return lines

    def write(self, text: str) -> None:
        """Draw text that has no control characters."""
        self.has_changed, self._last_character = True, text[-1]
        cells = _cells(text.translate(_GRAPHICS) if self._draws_lines else text)
        while cells:
            if self._column >= self._width:
                self._column = 0
                self._line_feed()
            count = min(len(cells), self._width - self._column)
            self._grid[self._row][self._column : self._column + count] = cells[:count]
            self._column += count
            del cells[:count]

    def execute(self, command: str) -> None:
        """Carry out a control character or an escape sequence."""
        if match := _CSI.fullmatch(command):
            self._execute_csi(match[3], int(match[1] or 0), int(match[2] or 0))
        elif command == "\r":
            self._column = 0
        elif command in ("\n", "\x1bD"):
            self._line_feed()
        elif command == "\b":
            self._move(self._row, self._column - 1)
        elif command == "\t":
            self._move(self._row, self._column + _TAB_WIDTH - self._column % _TAB_WIDTH)
        elif command == "\x1bM" and self._row == self._top:
            self._scroll(self._top, -1)
        elif command == "\x1bM":
            self._move(self._row - 1, self._column)
        elif command == "\x1b7":
            self._saved_cursor = (self._row, self._column)
        elif command == "\x1b8":
            self._move(*self._saved_cursor)
        elif command in ("\x1b(0", "\x1b(B", "\x0e", "\x0f"):
            self._draws_lines = command in ("\x1b(0", "\x0e")

    def _execute_csi(self, letter: str, first: int, second: int) -> None:
        row, column, count = self._row, self._column, min(first or 1, max(self._width, len(self._grid)))
        cells = self._grid[row]
        match letter:
            case "H" | "f":
                self._move(first - 1, second - 1)
            case "A" | "B":
                self._move(row + (count if letter == "B" else -count), column)
            case "C" | "D":
                self._move(row, column + (count if letter == "C" else -count))
            case "E" | "F":
                self._move(row + (count if letter == "E" else -count), 0)
            case "G" | "`":
                self._move(row, first - 1)
            case "d":
                self._move(first - 1, column)
            case "K" | "J":
                self._erase(row, 0 if first else column, column + 1 if first == 1 else self._width)
                others = range(0 if first else row + 1, row if first == 1 else len(self._grid))
                for number in others if letter == "J" else ():
                    self._erase(number, 0, self._width)
            case "X":
                self._erase(row, column, column + count)
            case "P":
                cells[column:] = [*cells[column + count :], *" " * count][: self._width - column]
            case "@":
                cells[column:] = [*" " * count, *cells[column:]][: self._width - column]
            case "S" | "T":
                self._scroll(self._top, count if letter == "S" else -count)
            case "M" | "L":
                self._scroll(row, count if letter == "M" else -count)
            case "b":
                self.write(self._last_character * count)
            case "r":
                self._bottom = min(second or len(self._grid), len(self._grid)) - 1
                self._top = min(max(first - 1, 0), self._bottom)
                self._move(0, 0)

    def _move(self, row: int, column: int) -> None:
        self._row, self._column = min(max(row, 0), len(self._grid) - 1), min(max(column, 0), self._width - 1)

    def _erase(self, row: int, start: int, end: int) -> None:
        self._grid[row][start:end] = " " * (min(end, self._width) - start)

    def _line_feed(self) -> None:
        if self._row == self._bottom:
            self._scroll(self._top, 1)
        else:
            self._row = min(self._row + 1, len(self._grid) - 1)

    def _scroll(self, top: int, count: int) -> None:
        """Move the rows from `top` to the end of the scrolling region up, or down for a negative `count`."""
        rows = self._grid[top : self._bottom + 1]
        blank = [[" "] * self._width for _ in range(min(abs(count), len(rows)))]
        moved = rows[len(blank) :] + blank if count > 0 else blank + rows[: len(rows) - len(blank)]
        self._grid[top : top + len(rows)] = moved


def _cells(text: str) -> list[str]:
    """Return what the text puts into each cell. A wide character leaves its second cell empty."""
    if text.isascii():
        return list(text)
    cells: list[str] = []
    for character in text:
        if unicodedata.category(character) not in ("Mn", "Me", "Cf"):
            cells += [character, ""] if unicodedata.east_asian_width(character) in "WF" else [character]
        elif cells:
            cells[-1] += character
    return cells
