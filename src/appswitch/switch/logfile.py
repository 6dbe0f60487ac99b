"""The switch's log: lines that repeat are summed up, and the file has a largest size.

All processes of the switch write to it, each by its own standard error. Whoever finds the file full begins another; the
others see by its inode that there is one, before their next line.
"""

from __future__ import annotations

import fcntl
import logging
import os
import re
import time
from collections.abc import Hashable
from contextlib import suppress
from dataclasses import dataclass

from appswitch.linux import journal

#: Bytes after which the file becomes `switch.log.old`, in place of the one before.
LIMIT = 1 << 20
#: Lines of a kind that are written within so many seconds; then they are counted. Of a kind that does not end: one.
FIRST, WINDOW = 20, 60.0
_FORMAT = "%(asctime)s %(levelname)s %(name)s[%(process)d]: %(message)s"
_HEAD = re.compile(r"[-0-9]{10} [:,0-9]{12} (DEBUG|INFO|WARNING|ERROR|CRITICAL) ")
_OPEN = os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW


@dataclass(slots=True)
class _Kind:
    """Lines of one kind within one window. `untold`: how many were neither written nor summed up."""

    example: str
    began: float
    first: int = FIRST
    count: int = 0
    untold: int = 0


class Repeats:
    """Which lines are written, and when a sum takes the place of others. Pure: the time comes from outside.

    No timer is needed: at the 50th, 100th, 200th, 500th, … of a window there is a sum, of the rest with the next line.
    """

    def __init__(self) -> None:
        self._kinds: dict[Hashable, _Kind] = {}

    def admit(self, kind: Hashable, text: str, now: float) -> tuple[bool, list[str]]:
        """(whether to write this line, sums to be written before it)."""
        sums = self.over(now, kind)
        found = self._kinds.get(kind)
        if found is None:
            found = self._kinds[kind] = _Kind(text, now)
        found.count += 1
        if found.count <= found.first:
            return True, sums
        found.untold += 1
        if found.count >= 50 and str(found.count).strip("0") in ("1", "2", "5"):
            sums.append(_sum(found, now))
        return False, sums

    def over(self, now: float, kind: Hashable = None) -> list[str]:
        """The sums of all windows that have passed. `kind`: of which another line has come."""
        sums = []
        for key, found in [item for item in self._kinds.items() if now - item[1].began >= WINDOW]:
            if found.untold:
                sums.append(_sum(found, now))
            if key == kind and found.count > found.first:
                self._kinds[key] = _Kind(found.example, now, first=1)
            else:
                del self._kinds[key]
        return sums


def _sum(kind: _Kind, now: float) -> str:
    count, kind.untold = kind.untold, 0
    return f"… {count:,} more like this in {max(1, round(now - kind.began))} s: {kind.example}"


class Log(logging.Handler):
    """Standard error, a line at a write. `path`: the file that it is, None when it is somebody else's."""

    def __init__(self, path: str | None) -> None:
        super().__init__()
        self._path, self._is_journal = path, journal.is_standard_error()
        self._repeats, self._pid = Repeats(), os.getpid()
        self.setFormatter(logging.Formatter(_FORMAT))

    def emit(self, record: logging.LogRecord) -> None:
        if self._pid != os.getpid():  # what was counted before the fork is the parent's to tell
            self._repeats, self._pid = Repeats(), os.getpid()
        failure = record.exc_info[0] if record.exc_info else None
        kind = record.name, record.levelno, record.msg, failure
        try:
            wanted, sums = self._repeats.admit(kind, record.getMessage(), time.monotonic())
            for text in sums:
                self._write(
                    record.levelno, self.format(logging.LogRecord(record.name, record.levelno, "", 0, text, None, None))
                )
            if wanted:
                self._write(record.levelno, self.format(record))
        except Exception:
            self.handleError(record)

    def _write(self, level: int, line: str) -> None:
        if self._is_journal:
            line = "\n".join(f"<{journal.priority(level)}>{part}" for part in _HEAD.sub("", line, 1).split("\n"))
        elif self._path is not None:
            _to_journal(self._path, level, line)
        try:
            if self._path is not None:
                follow(self._path)
            os.write(2, (line + "\n").encode(errors="backslashreplace"))
        except OSError:
            pass  # the disk is full: the switch goes on


def entries(text: str) -> list[tuple[int, str]]:
    """A log's entries with their levels. A traceback belongs to the line before it; one that has none is an error."""
    found: list[tuple[int, list[str]]] = []
    for line in filter(None, text.split("\n")):
        if head := _HEAD.match(line):
            found.append((getattr(logging, head[1]), [line]))
        elif found and (found[-1][0] >= logging.ERROR or not line.startswith("Traceback")):
            found[-1][1].append(line)
        else:
            found.append((logging.ERROR, [line]))
    return [(level, "\n".join(lines)) for level, lines in found]


def copy_to_journal(path: str, address: str = journal.SOCKET) -> None:
    """Have the log of a switch that is up go to the journal, too: its last lines, and all that come.

    A link in the run directory says so, which all processes see, also those of a later version.
    """
    with suppress(OSError), open(path, errors="replace") as file:
        text = file.read()
        os.symlink(address, _journal_link(path))
        for level, entry in entries(text)[-FIRST:]:
            _to_journal(path, level, entry)


def _journal_link(path: str) -> str:
    return f"{os.path.dirname(path)}/state/journal"


def _to_journal(path: str, level: int, entry: str) -> None:
    with suppress(OSError):  # there is no link, or the journal does not keep up
        journal.send(os.readlink(_journal_link(path)), level, _HEAD.sub("", entry, 1))


def configure(path: str, level: int) -> None:
    """Log to standard error, which may be the file at `path` or one that took its place."""
    logging.basicConfig(handlers=[Log(path if is_ours(path) else None)], level=level)


def is_ours(path: str) -> bool:
    """Is standard error the switch's log, under whatever name it has by now?"""
    try:
        return os.readlink("/proc/self/fd/2").startswith(os.path.realpath(path))
    except OSError:
        return False


def follow(path: str) -> None:
    """Have standard error be the file at `path`, and begin that anew when it is full. OSError."""
    ours = os.fstat(2)
    try:
        there = os.stat(path)
    except FileNotFoundError:
        return  # the switch has gone down
    if os.path.samestat(ours, there) and (there.st_size < LIMIT or not _begin_anew(path)):
        return
    fd = os.open(path, _OPEN)
    for number in (1, 2):
        os.dup2(fd, number)
    os.close(fd)


def _begin_anew(path: str) -> bool:
    """False when another process does it just now."""
    fd = os.open(path, _OPEN)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        found = os.fstat(fd)
        if found.st_size >= LIMIT and os.path.samestat(found, os.stat(path)):  # else it was done meanwhile
            new, old = f"{path}.new", f"{path}.old"
            os.close(os.open(new, _OPEN | os.O_CREAT | os.O_TRUNC, 0o600))
            if os.path.lexists(old):
                os.unlink(old)
            os.link(path, old)
            os.replace(new, path)  # so that there is a file of this name at any time
    except BlockingIOError:
        return False
    finally:
        os.close(fd)
    return True
