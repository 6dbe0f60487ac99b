"""The parts' output: split into lines, made safe for a terminal, and kept in bounded files."""

from __future__ import annotations

import heapq
import math
import os
import re
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

#: A part has two files of at most this size. A longer line is split.
MAX_LOG_SIZE, MAX_LINE = 4 << 20, 16 << 10

COLOR = re.compile(r"\x1b\[[0-9;:]*m")
_ESCAPE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]P^_X][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]")
_CONTROL = re.compile(r"(?!\x1b\[[0-9;:]*m)[\x00-\x08\x0a-\x1f\x7f-\x9f]")
_OUTPUT, _NOTE = "|", "*"


class Line(NamedTuple):
    """`name`: the instance's. `is_note`: the runner wrote it, not the program."""

    time: float
    name: str
    text: str
    is_note: bool = False


def split(data: bytes, *, final: bool = False) -> tuple[list[str], bytes]:
    """The complete lines, and the rest. With `final` the rest is a line too."""
    *lines, rest = data.split(b"\n")
    if rest and (final or len(rest) >= MAX_LINE):
        lines, rest = [*lines, rest], b""
    texts = (line.decode(errors="replace") for line in lines)
    return [clean(text[at : at + MAX_LINE]) for text in texts for at in range(0, len(text) or 1, MAX_LINE)], rest


def clean(text: str) -> str:
    """Keep colours, and the last state of a progress bar. One part must not clear the screen that all share."""
    if text.isprintable():
        return text
    text = _ESCAPE.sub(lambda found: found[0] if COLOR.fullmatch(found[0]) else "", text)
    return _CONTROL.sub("", text.rstrip("\r").rpartition("\r")[2])


class LogFile:
    """Of one part, with all its instances."""

    def __init__(self, directory: Path, key: str) -> None:
        self._current, self._previous = _paths(directory, key)

    def append(self, lines: Iterable[Line]) -> None:
        """Raises OSError."""
        data = "".join(f"{at:.6f} {name} {_NOTE if note else _OUTPUT} {text}\n" for at, name, text, note in lines)
        encoded = data.encode(errors="backslashreplace")
        with suppress(FileNotFoundError):
            if os.path.getsize(self._current) + len(encoded) > MAX_LOG_SIZE:
                os.replace(self._current, self._previous)
        with open(self._current, "ab") as file:
            file.write(encoded)


def read(directory: Path, keys: Collection[str], tail: int | None, until: float = math.inf) -> Iterator[Line]:
    """The lines of these parts, oldest first. `tail`: at most so many of each part."""
    each = ((line for line in _lines(directory, key) if line.time <= until) for key in keys)
    return heapq.merge(*(lines if tail is None else deque(lines, tail) for lines in each), key=lambda line: line.time)


def _lines(directory: Path, key: str) -> Iterator[Line]:
    for path in reversed(_paths(directory, key)):
        with suppress(FileNotFoundError), open(path, encoding="utf-8", errors="replace", newline="\n") as file:
            for raw in file:
                with suppress(ValueError):  # a full disk has cut it short
                    at, name, mark, text = raw.removesuffix("\n").split(" ", 3)
                    yield Line(float(at), name, text, mark == _NOTE)


def _paths(directory: Path, key: str) -> tuple[Path, Path]:
    name = key.replace("/", ".")
    return directory / f"{name}.log", directory / f"{name}.log.1"
