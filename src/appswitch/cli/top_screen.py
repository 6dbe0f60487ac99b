"""`appswitch top` on a terminal: it redraws, and reads keys."""

from __future__ import annotations

import os
import re
import select
import signal
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from appswitch.cli.top_table import COLUMNS, Row, in_order, is_troubled, rate, state
from appswitch.control.errors import SwitchError
from appswitch.text.diagnostics import one_line

_EVERY = 1.0
#: Lines that hold no service: the summary, warnings, the header, the keys.
_FRAME = 4
#: In a narrower terminal, STATE takes the place of a latency column.
_WIDE = 110
#: A key is a character, or a terminal's sequence for an arrow or a page.
_KEY = re.compile(r"\x1b[\[O][0-9;]*[A-Z~]|.", re.DOTALL)
_SIDEWAYS = {"\x1b[D": -1, "<": -1, "\x1b[C": 1, ">": 1}
_DOWNWARD = {"\x1b[A": -1, "k": -1, "\x1b[B": 1, "j": 1, "\x1b[5~": -20, "\x1b[6~": 20}
_ENDS = ("q", "Q", "\x04")


@dataclass(slots=True)
class Screen:
    """What the user has chosen. `first`: the row at the top."""

    order: str
    seconds: int
    reverse: bool = False
    first: int = 0

    def press(self, key: str) -> None:
        key = key.replace("\x1bO", "\x1b[")
        names = list(COLUMNS)
        self.order = names[(names.index(self.order) + _SIDEWAYS.get(key, 0)) % len(names)]
        self.reverse ^= key == "r"
        self.first = self.first + _DOWNWARD[key] if key in _DOWNWARD else 0

    def draw(self, found: Row, height: int, width: int = 80) -> Group:
        rows = in_order(found["services"], self.order)[:: -1 if self.reverse else 1]
        room = max(1, height - _FRAME)
        self.first = max(0, min(self.first, len(rows) - room))
        shown = rows[self.first : self.first + room]
        connects, refusals, held = (
            sum(row[key] for row in rows) for key in ("connects_per_s", "refusals_per_s", "open")
        )
        summary = f"{rate(connects)} connects/s, {rate(refusals)} refusals/s, {held} open"
        if troubled := sum(map(is_troubled, rows)):
            summary += f", {troubled} not up"
        place = f"{self.first + 1}-{self.first + len(shown)} of {len(rows)}" if rows else "no services yet"
        return Group(
            _line(f"{time.strftime('%X')}  last {self.seconds} s: {summary}", "bold"),
            _line("; ".join(found["warnings"]), "yellow"),
            self._table(shown, bool(troubled), width),
            *[Text()] * (room - len(shown)),
            _line(f"left/right sort   r reverse   up/down scroll   q quit   {place}", "dim"),
        )

    def _table(self, rows: list[Row], with_state: bool, width: int) -> Table:
        columns = dict(COLUMNS)
        if with_state and width < _WIDE:
            del columns["p99" if self.order == "median" else "median"]
        table = Table(box=None, expand=True, pad_edge=False)
        for name, column in columns.items():
            title = Text(column.title, "reverse" if name == self.order else "")
            if column.number is None:
                table.add_column(title, no_wrap=True, ratio=3 if name == "name" else 2)
            else:
                table.add_column(title, no_wrap=True, justify="right", width=max(7, len(title)))
        if with_state:
            table.add_column("STATE", no_wrap=True, width=13 if width < _WIDE else 26)
        for row in rows:
            style = "red" if row["refusals"] else "" if row["connects"] or row["open"] else "dim"
            cells = [column.cell(row) for column in columns.values()] + [state(row)] * with_state
            table.add_row(*map(Text, cells), style="yellow" if is_troubled(row) else style)  # Text: no markup
        return table


def _line(text: str, style: str) -> Text:
    return Text(one_line(text), style, no_wrap=True, overflow="ellipsis")


def run(found: Row, read: Callable[[], Row], screen: Screen) -> None:
    """Show `found`, then what `read` gives each second, until the user ends it."""
    console = Console()
    due = time.monotonic() + _EVERY
    with _single_keys(), Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            live.update(screen.draw(found, console.height, console.width), refresh=True)
            if select.select([0], [], [], max(0.0, due - time.monotonic()))[0]:
                for key in _KEY.findall(os.read(0, 256).decode(errors="replace") or "q"):
                    if key in _ENDS:
                        return
                    screen.press(key)
            if time.monotonic() >= due:
                try:
                    found = read()
                except SwitchError as error:
                    found = found | {"services": [], "warnings": [str(error)]}
                due = time.monotonic() + _EVERY


@contextmanager
def _single_keys() -> Iterator[None]:
    """Keys come without Enter. The terminal is as before afterwards, also after a signal."""
    before = termios.tcgetattr(0)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # the shell would be left on our screen, without a cursor
    try:
        tty.setcbreak(0)
        yield
    finally:
        with suppress(termios.error):
            termios.tcsetattr(0, termios.TCSAFLUSH, before)
