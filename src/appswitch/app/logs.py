"""Keeps the output of an application's parts in rotating logs, and sanitizes text for a terminal."""

import heapq
import math
import os
import re
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

#: Bytes. A part has two log files of at most MAX_LOG_SIZE.
MAX_LOG_SIZE = 4 << 20

COLOR = re.compile(r"\x1b\[[0-9;:]*m")
ESCAPE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]P^_X][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]")
CONTROL = re.compile(r"(?!\x1b\[[0-9;:]*m)[\x00-\x08\x0a-\x1f\x7f-\x9f]")
_OUTPUT_MARK, _NOTE_MARK = "|", "*"


class LogLine(NamedTuple):
    """One log line of the instance `name`. `is_note` is true if the runner wrote it rather than the program.

    In live output, `text` may have several lines that were read together.
    """

    time: float
    name: str
    text: str
    is_note: bool = False


def clean(text: str) -> str:
    """Remove control sequences, except colours, so that a message cannot clear the shared screen."""
    if text.isprintable():
        return text
    text = ESCAPE.sub(lambda match: match[0] if COLOR.fullmatch(match[0]) else "", text)
    return CONTROL.sub("", text.rstrip("\r").rpartition("\r")[2])


def append(directory: Path, key: str, lines: Iterable[LogLine]) -> None:
    """Append to the log that a part's instances share. Rotate it first if it would grow too large. Raises OSError."""
    current, previous = _paths(directory, key)
    pieces = []
    for stamp, name, text, is_note in lines:
        prefix = f"{stamp:.6f} {name} {_NOTE_MARK if is_note else _OUTPUT_MARK} ".encode(errors="backslashreplace")
        pieces += [prefix, text.encode(errors="backslashreplace").replace(b"\n", b"\n" + prefix), b"\n"]
    encoded = b"".join(pieces)
    with suppress(FileNotFoundError):
        if os.path.getsize(current) + len(encoded) > MAX_LOG_SIZE:
            os.replace(current, previous)
    with open(current, "ab") as file:
        file.write(encoded)


def read(directory: Path, keys: Collection[str], tail: int | None, until: float = math.inf) -> Iterator[LogLine]:
    """Return the lines of these parts, oldest first. `tail` limits the number of lines of each part."""
    streams = ((line for line in _read_lines(directory, key) if line.time <= until) for key in keys)
    tails = (lines if tail is None else deque(lines, tail) for lines in streams)
    return heapq.merge(*tails, key=lambda line: line.time)


def _read_lines(directory: Path, key: str) -> Iterator[LogLine]:
    for path in reversed(_paths(directory, key)):
        with suppress(FileNotFoundError), open(path, encoding="utf-8", errors="replace", newline="\n") as file:
            for raw in file:
                with suppress(ValueError):  # the line was truncated by a full disk
                    stamp, name, mark, text = raw.removesuffix("\n").split(" ", 3)
                    yield LogLine(float(stamp), name, text, mark == _NOTE_MARK)


def _paths(directory: Path, key: str) -> tuple[Path, Path]:
    """Return the paths of a part's current and previous log files."""
    name = key.replace("/", ".")
    return directory / f"{name}.log", directory / f"{name}.log.1"
