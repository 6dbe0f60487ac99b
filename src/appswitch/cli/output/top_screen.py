"""The interactive screen of `appswitch top`: redraws the table every second with Rich, and handles key presses."""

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

from appswitch.cli.output import layout
from appswitch.cli.output.formatting import Row
from appswitch.cli.output.top_table import COLUMNS, droppable, format_rate, is_degraded, sort_rows, state
from appswitch.control.errors import SwitchError
from appswitch.util.text.diagnostics import one_line

_REFRESH_INTERVAL = 1.0
#: The number of lines outside the table's body: the summary, the warnings, the header and the key help.
_FRAME_LINES = 4
#: Matches one key press: a character, or the escape sequence of an arrow or page key.
_KEY = re.compile(r"\x1b[\[O][0-9;]*[A-Z~]|.", re.DOTALL)
_SORT_KEYS = {"\x1b[D": -1, "<": -1, "\x1b[C": 1, ">": 1}  # left and right: the step to the next sort column
_SCROLL_KEYS = {"\x1b[A": -1, "k": -1, "\x1b[B": 1, "j": 1, "\x1b[5~": -20, "\x1b[6~": 20}  # up, down, PgUp, PgDn
_QUIT_KEYS = ("q", "Q", "\x04")  # the last is Ctrl-D


@dataclass(slots=True)
class TopScreen:
    """The state of the view: the sort column, the period in seconds, the sort direction and the scroll position."""

    order: str
    seconds: int
    reverse: bool = False
    top_row: int = 0

    def press(self, key: str) -> None:
        key = key.replace("\x1bO", "\x1b[")  # terminals send either form for an arrow key
        names = list(COLUMNS)
        self.order = names[(names.index(self.order) + _SORT_KEYS.get(key, 0)) % len(names)]
        self.reverse ^= key == "r"
        self.top_row = self.top_row + _SCROLL_KEYS[key] if key in _SCROLL_KEYS else 0

    def draw(self, traffic: Row, height: int, width: int = 80) -> Group:
        rows = sort_rows(traffic["services"], self.order)[:: -1 if self.reverse else 1]
        max_rows = max(1, height - _FRAME_LINES)
        self.top_row = max(0, min(self.top_row, len(rows) - max_rows))
        visible = rows[self.top_row : self.top_row + max_rows]
        total = {key: sum(row[key] for row in rows) for key in ("connects_per_s", "refusals_per_s", "open")}
        connects, refusals = format_rate(total["connects_per_s"]), format_rate(total["refusals_per_s"])
        summary = f"{connects} connects/s, {refusals} refusals/s, {total['open']} open"
        if not_up := sum(map(is_degraded, rows)):
            summary += f", {not_up} not up"
        position = f"{self.top_row + 1}-{self.top_row + len(visible)} of {len(rows)}" if rows else "no services yet"
        return Group(
            _line(f"{time.strftime('%X')}  last {self.seconds} s: {summary}", "bold"),
            _line("; ".join(traffic["warnings"]), "yellow"),
            self._table(rows, visible, width),
            *[Text()] * (max_rows - len(visible)),
            _line(f"left/right sort   r reverse   up/down scroll   q quit   {position}", "dim"),
        )

    def _table(self, rows: list[Row], visible: list[Row], width: int) -> Table:
        """Return the table of the `visible` rows. All `rows` decide its columns, so that scrolling keeps them."""
        with_state = any(map(is_degraded, rows))
        header = [column.title for column in COLUMNS.values()] + ["STATE"] * with_state
        numeric = [column.title for column in COLUMNS.values() if column.format_number]

        def cells(row: Row) -> list[str]:
            return [column.cell(row) for column in COLUMNS.values()] + [state(row)] * with_state

        sizes = layout.fit(header, list(map(cells, rows)), width, droppable(self.order).split())
        table = Table(box=None, expand=True, pad_edge=False)
        for index, size in sizes.items():
            title = Text(header[index], "reverse" if header[index] == COLUMNS[self.order].title else "")
            if index == 0:
                table.add_column(title, no_wrap=True, ratio=1)  # takes the remaining width
            else:
                table.add_column(
                    title, no_wrap=True, justify="right" if header[index] in numeric else "left", width=size
                )
        for row in visible:
            style = "red" if row["refusals"] else "" if row["connects"] or row["open"] else "dim"
            texts = [cell for index, cell in enumerate(cells(row)) if index in sizes]
            table.add_row(*map(Text, texts), style="yellow" if is_degraded(row) else style)  # Text disables Rich markup
        return table


def _line(text: str, style: str) -> Text:
    return Text(one_line(text), style, no_wrap=True, overflow="ellipsis")


def run(traffic: Row, fetch: Callable[[], Row], screen: TopScreen) -> None:
    """Show `traffic`, and refresh it from `fetch` every second until the user quits."""
    console = Console()
    next_refresh = time.monotonic() + _REFRESH_INTERVAL
    with _cbreak_mode(), Live(console=console, screen=True, auto_refresh=False) as live:
        while True:
            live.update(screen.draw(traffic, console.height, console.width), refresh=True)
            if select.select([0], [], [], max(0.0, next_refresh - time.monotonic()))[0]:
                for key in _KEY.findall(os.read(0, 256).decode(errors="replace") or "q"):  # the end of input quits
                    if key in _QUIT_KEYS:
                        return
                    screen.press(key)
            if time.monotonic() >= next_refresh:
                try:
                    traffic = fetch()
                except SwitchError as error:
                    traffic = traffic | {"services": [], "warnings": [str(error)]}
                next_refresh = time.monotonic() + _REFRESH_INTERVAL


@contextmanager
def _cbreak_mode() -> Iterator[None]:
    """Deliver key presses without waiting for Enter. Restore the terminal afterwards, even on a signal."""
    saved_mode = termios.tcgetattr(0)
    for signum in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT):
        signal.signal(signum, lambda signum, _: sys.exit(128 + signum))
    signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # suspending would leave the shell on this screen, without a cursor
    try:
        tty.setcbreak(0)
        yield
    finally:
        with suppress(termios.error):
            termios.tcsetattr(0, termios.TCSAFLUSH, saved_mode)
