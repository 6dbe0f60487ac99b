"""Where the keys and items of a TOML document stand, which tomllib does not tell."""

from __future__ import annotations

import re
import tomllib
from bisect import bisect_right
from collections import Counter

from appswitch.text.toml_limits import STRING

Path = tuple[str | int, ...]

#: No valid policy has longer paths. Deeper items report their ancestor's position, which bounds the memory used.
_MAX_DEPTH = 5
_TOKEN = re.compile(rf"""#[^\n]*|{STRING}|[\w:+-]+|[^ \t]""", re.DOTALL)


class Positions:
    """Of a text that is valid TOML."""

    def __init__(self, text: str) -> None:
        self._lines = [0, *(found.end() for found in re.finditer("\n", text))]
        self._offsets: dict[Path, int] = {(): 0}
        self._tokens = (found for found in _TOKEN.finditer(text) if found[0][0] != "#")
        self._token, self._offset = "\n", 0
        self._arrays: Counter[Path] = Counter()
        table: Path = ()
        while self._skip("\n"):
            if self._token == "[":
                table = self._header()
            else:
                self._pair(table)

    def of(self, path: Path) -> tuple[int, int]:
        """Line and column, from 1. For what is missing: those of the table that lacks it."""
        while path not in self._offsets:
            path = path[:-1]
        offset = self._offsets[path]
        line = bisect_right(self._lines, offset)
        return line, offset - self._lines[line - 1] + 1

    def _next(self) -> str:
        """Go to the next token, which is "" at the end."""
        found = next(self._tokens, None)
        self._token, self._offset = (found[0], found.start()) if found else ("", 0)
        return self._token

    def _skip(self, *tokens: str) -> str:
        while self._token in tokens:
            self._next()
        return self._token

    def _header(self) -> Path:
        start, is_array = self._offset, self._next() == "["
        self._skip("[")
        path = self._key(())
        self._skip("]")
        if is_array:
            self._arrays[path] += 1
            path = (*path, self._arrays[path] - 1)
        self._offsets[path] = start
        return path

    def _key(self, path: Path) -> Path:
        while True:
            quoted = self._token[0] in "'\""
            path = (*path, tomllib.loads(f"key={self._token}")["key"] if quoted else self._token)
            if len(path) <= _MAX_DEPTH:
                self._offsets.setdefault(path, self._offset)
            if self._next() != ".":
                return path
            self._next()
            if path in self._arrays:
                path = (*path, self._arrays[path] - 1)

    def _pair(self, table: Path) -> None:
        path = self._key(table)
        self._skip("=")
        self._value(path)

    def _value(self, path: Path) -> None:
        opening, count = self._token, 0
        if opening not in ("[", "{"):
            while self._next() not in (",", "]", "}", "\n", ""):
                pass
            return
        self._next()
        while self._skip("\n", ",") not in ("]", "}"):
            if opening == "{":
                self._pair(path)
            else:
                if len(path) < _MAX_DEPTH:
                    self._offsets[*path, count] = self._offset
                self._value((*path[:_MAX_DEPTH], count))
                count += 1
        self._next()
