"""Writes the switch's log, with a size limit and with summaries in place of repeated lines.

All processes append through stderr. The one that finds the file full rotates it; the others notice the new inode.
"""

import fcntl
import logging
import os
import re
import time
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass

from appswitch.linux.host import journal
from appswitch.linux.process import vitals

#: The size in bytes at which the log is rotated to `switch.log.old`.
MAX_SIZE = 1 << 20
#: This many lines of one kind are written within a window of this many seconds, and the rest are only counted. If the
#: flood continues into the next window, only one is written there.
LINES_PER_WINDOW, WINDOW = 20, 60.0
_FORMAT = "%(asctime)s %(levelname)s %(name)s[%(process)d]: %(message)s"
_LINE_PREFIX = re.compile(r"[-0-9]{10} [:,0-9]{12} (DEBUG|INFO|WARNING|ERROR|CRITICAL) ")
_OPEN_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW


@dataclass(slots=True)
class _Window:
    """The lines of one kind within one window. `suppressed` counts those that are not covered by a summary yet."""

    example: str
    started_at: float
    limit: int = LINES_PER_WINDOW
    count: int = 0
    suppressed: int = 0


class RepeatLimiter:
    """Decides which lines are written, and when a summary replaces others. The caller passes the time.

    It needs no timer: summaries come at a window's 50th, 100th, 200th, 500th, … line, and with the first line after it.
    """

    def __init__(self) -> None:
        self._windows: dict[Hashable, _Window] = {}

    def admit(self, kind: Hashable, text: str, now: float) -> tuple[bool, list[str]]:
        """Return whether to write this line, and the summaries to write before it."""
        summaries = self.expire(now, kind)
        if (window := self._windows.get(kind)) is None:
            window = self._windows[kind] = _Window(text, now)
        window.count += 1
        if window.count <= window.limit:
            return True, summaries
        window.suppressed += 1
        if window.count >= 50 and str(window.count).strip("0") in ("1", "2", "5"):
            summaries.append(_summary(window, now))
        return False, summaries

    def expire(self, now: float, kind: Hashable = None) -> list[str]:
        """Close the windows that have expired, and return their summaries. `kind` is that of the new line."""
        summaries = []
        for key, window in [item for item in self._windows.items() if now - item[1].started_at >= WINDOW]:
            if window.suppressed:
                summaries.append(_summary(window, now))
            if key == kind and window.count > window.limit:
                self._windows[key] = _Window(window.example, now, limit=1)
            else:
                del self._windows[key]
        return summaries


def _summary(window: _Window, now: float) -> str:
    count, window.suppressed = window.suppressed, 0
    return f"… {count:,} more like this in {max(1, round(now - window.started_at))} s: {window.example}"


class LogHandler(logging.Handler):
    """Writes each record to standard error in one write. `path` is the log file, or None if it is not the switch's."""

    def __init__(self, path: str | None) -> None:
        super().__init__()
        self._path, self._is_journal = path, journal.is_standard_error()
        self._repeats, self._pid = RepeatLimiter(), os.getpid()
        self.setFormatter(logging.Formatter(_FORMAT))

    def emit(self, record: logging.LogRecord) -> None:
        if self._pid != os.getpid():  # the parent reports what was counted before the fork
            self._repeats, self._pid = RepeatLimiter(), os.getpid()
        if record.exc_info and vitals.is_shortage(record.exc_info[1]):  # not a bug, so it needs no traceback
            record.msg = f"{record.msg} (no file descriptor was left: raise the limit of open files)"
            record.exc_info = None
        failure: type | None = record.exc_info[0] if record.exc_info else None
        kind = record.name, record.levelno, record.msg, failure
        try:
            wanted, summaries = self._repeats.admit(kind, record.getMessage(), time.monotonic())
            for text in summaries:
                summary = logging.LogRecord(record.name, record.levelno, "", 0, text, None, None)
                self._write(record.levelno, self.format(summary))
            if wanted:
                self._write(record.levelno, self.format(record))
        except Exception:
            self.handleError(record)

    def _write(self, level: int, line: str) -> None:
        if self._is_journal:
            line = "\n".join(f"<{journal.priority(level)}>{part}" for part in _LINE_PREFIX.sub("", line, 1).split("\n"))
        elif self._path is not None:
            _to_journal(self._path, level, line)
        with suppress(OSError):  # the disk is full, but the switch keeps running
            if self._path is not None:
                follow(self._path)
            os.write(2, (line + "\n").encode(errors="backslashreplace"))


def entries(text: str) -> list[tuple[int, str]]:
    """Split a log into (level, entry). A traceback joins the error before it, or else counts as an error itself."""
    groups: list[tuple[int, list[str]]] = []
    for line in filter(None, text.split("\n")):
        if head := _LINE_PREFIX.match(line):
            groups.append((getattr(logging, head[1]), [line]))
        elif groups and (groups[-1][0] >= logging.ERROR or not line.startswith("Traceback")):
            groups[-1][1].append(line)
        else:
            groups.append((logging.ERROR, [line]))
    return [(level, "\n".join(lines)) for level, lines in groups]


def copy_to_journal(path: str, address: str = journal.SOCKET) -> None:
    """Copy the log's last and future lines to the journal. A symlink tells all processes, of any version, to do so."""
    with suppress(OSError), open(path, errors="replace") as file:
        text = file.read()
        os.symlink(address, _journal_link(path))
        for level, entry in entries(text)[-LINES_PER_WINDOW:]:
            _to_journal(path, level, entry)


def _journal_link(path: str) -> str:
    return f"{os.path.dirname(path)}/state/journal"


def _to_journal(path: str, level: int, entry: str) -> None:
    with suppress(OSError):  # there is no link, or the journal is overloaded
        journal.send(os.readlink(_journal_link(path)), level, _LINE_PREFIX.sub("", entry, 1))


def configure(path: str, level: int) -> None:
    """Log to standard error, which may be the file at `path` or a rotated version of it."""
    logging.basicConfig(handlers=[LogHandler(path if is_ours(path) else None)], level=level)
    logging.getLogger("hpack").setLevel(logging.WARNING)  # it would log the headers of requests, with their secrets


def is_ours(path: str) -> bool:
    """Return whether standard error is the switch's log, even if it has been rotated."""
    try:
        return os.readlink("/proc/self/fd/2").startswith(os.path.realpath(path))
    except OSError:
        return False


def follow(path: str) -> None:
    """Reopen standard error if the log at `path` was rotated, and rotate it if it is full. Raises OSError."""
    ours = os.fstat(2)
    try:
        current = os.stat(path)
    except FileNotFoundError:
        return  # the switch has stopped
    if os.path.samestat(ours, current) and (current.st_size < MAX_SIZE or not _rotate(path)):
        return
    fd = os.open(path, _OPEN_FLAGS)
    for number in (1, 2):
        os.dup2(fd, number)
    os.close(fd)


def _rotate(path: str) -> bool:
    """Rotate the log. Returns False if another process is rotating it right now."""
    fd = os.open(path, _OPEN_FLAGS)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        status = os.fstat(fd)
        # Otherwise another process has just rotated it.
        if status.st_size >= MAX_SIZE and os.path.samestat(status, os.stat(path)):
            new, old = f"{path}.new", f"{path}.old"
            os.close(os.open(new, _OPEN_FLAGS | os.O_CREAT | os.O_TRUNC, 0o600))
            if os.path.lexists(old):
                os.unlink(old)
            os.link(path, old)
            os.replace(new, path)  # this keeps a file at this path at all times
    except BlockingIOError:
        return False
    finally:
        os.close(fd)
    return True
