"""Prints the output, the URLs and the states of an application's parts for `appswitch app`, in colour."""

import os
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress

from appswitch.app import logs, status
from appswitch.app.logs import LogLine
from appswitch.app.status import InstanceStatus
from appswitch.model.states import DRAINING

#: Cyan, yellow, green, magenta, blue, and their bright forms. Red would look like an error.
_COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
#: Green for what works, yellow for what is under way, and faint for what has ended. All other states are red.
_STATE_COLORS = {
    **dict.fromkeys((status.READY, status.RUNNING, status.DONE), 32),
    **dict.fromkeys((status.WAITING, status.STARTING, status.RESTARTING, status.STOPPING, DRAINING), 33),
    **dict.fromkeys((status.STOPPED, status.EXITED, status.UNKNOWN), 2),
}


def has_color(fd: int) -> bool:
    """Return whether output to this descriptor is to be coloured."""
    wants_color = (os.isatty(fd) and os.environ.get("TERM") != "dumb") or os.environ.get("FORCE_COLOR", "0") != "0"
    return wants_color and not os.environ.get("NO_COLOR")


def color_states(table: str) -> str:
    """Colour the column STATE of a formatted table, and make its header bold."""
    header, *lines = table.split("\n")
    start = header.find("STATE")

    def color(line: str) -> str:
        state, space, rest = line[start:].partition(" ")
        if start < 0 or line.startswith(" "):  # the column was cut off, or the line continues a wrapped cell
            return line
        return f"{line[:start]}\x1b[{_STATE_COLORS.get(state, 31)}m{state}\x1b[0m{space}{rest}"

    return "\n".join([f"\x1b[1m{header}\x1b[0m", *map(color, lines)])


class OutputClosed(Exception):
    """Standard output can no longer be written, usually because its reader has exited."""


def write_all(fd: int, data: bytes) -> None:
    """Write to standard output or error. Raises OutputClosed if standard output is closed."""
    unwritten = memoryview(data)
    try:
        while unwritten:
            with suppress(BlockingIOError):  # another program has made the terminal non-blocking
                unwritten = unwritten[os.write(fd, unwritten) :]
    except OSError:
        if fd == 1:
            raise OutputClosed from None


class Printer:
    """Writes log lines to the descriptor `fd`. The instances' `names` determine the alignment and the colours."""

    def __init__(self, names: Iterable[str], fd: int) -> None:
        self._fd, self._colors = fd, {name: index for index, name in enumerate(names)}
        self._width = max(map(len, self._colors), default=0)
        self._has_color = has_color(fd)
        self._encoding = getattr(sys.stdout, "encoding", None) or "utf-8"

    def lines(self, lines: Iterable[LogLine]) -> None:
        """Print log lines. Raises OutputClosed if standard output is closed."""
        self.write("".join(map(self._format, lines)))

    def print_failures(self, rows: Iterable[InstanceStatus]) -> None:
        """Print each failed instance with its last log lines."""
        for row in rows:
            if row.has_failed:
                restarting = f"has failed {row.failures} times, and is restarted"
                outcome = "failed" if row.state == status.FAILED else restarting
                detail = f" ({row.detail})" if row.state in (status.FAILED, status.RESTARTING) else ""
                self.print_last_lines(row, f"{row.name} {outcome}{detail}")

    def print_last_lines(self, row: InstanceStatus, problem: str) -> None:
        """Print what is wrong with an instance, and then the end of its output."""
        heading = "Its last lines:" if row.last_lines else "It wrote nothing."
        self.write(f"appswitch: {logs.clean(problem)}. {heading}\n")
        self.lines(LogLine(0, row.name, text) for text in row.last_lines)
        self.print_hints(row)

    def print_hints(self, row: InstanceStatus) -> None:
        self.write("".join(f"appswitch: {row.name}: {logs.clean(hint)}\n" for hint in row.hints))

    def print_urls(self, heading: str, urls: Mapping[str, str]) -> None:
        """Print a heading, and below it each URL after the name of its part. `urls` maps URLs to those names."""
        lines = [self._paint(heading, 1)]
        for url, name in urls.items():
            lines.append(f"  {self._paint(f'{name:<{self._width}}', self._color_of(name))}  {self._paint(url, 1)}")
        self.write("\n" + "\n".join(lines) + "\n\n")

    def write(self, text: str) -> None:
        write_all(self._fd, text.encode(self._encoding, errors="backslashreplace"))

    def _format(self, line: LogLine) -> str:
        # A note comes from AppSwitch, such as "stopped", and not from the part itself.
        prefix = f"{line.name:<{self._width}} {'*' if line.is_note else '|'}"
        if not self._has_color:
            text = f"{prefix} " + logs.COLOR.sub("", line.text).replace("\n", f"\n{prefix} ")
            return "\n".join(map(str.rstrip, text.split("\n"))) + "\n"
        start = f"\x1b[{self._color_of(line.name)}m{prefix}\x1b[{'0;1' if line.is_note else '0'}m "
        return start + line.text.replace("\n", f"\x1b[0m\n{start}") + "\x1b[0m\n"

    def _color_of(self, name: str) -> int:
        return _COLORS[self._colors.setdefault(name, len(self._colors)) % len(_COLORS)]

    def _paint(self, text: str, color: int) -> str:
        return f"\x1b[{color}m{text}\x1b[0m" if self._has_color else text
