"""Finds the line and column of each key and item of a TOML document, for error messages. tomllib does not keep them."""

import re
from bisect import bisect_right
from collections import Counter
lazy import tomllib

from appswitch.util.text.toml_limits import STRING

KeyPath = tuple[str | int, ...]

#: No valid policy has longer paths. Deeper items report their ancestor's position, which bounds the memory used.
_MAX_DEPTH = 5
_TOKEN = re.compile(rf"""#[^\n]*|{STRING}|[\w:+-]+|[^ \t]""", re.DOTALL)


class Positions:
    """The positions in one text, which must be valid TOML. The constructor scans it by recursive descent."""

    def __init__(self, text: str) -> None:
        self._line_starts = [0, *(match.end() for match in re.finditer("\n", text))]
        self._offsets: dict[KeyPath, int] = {(): 0}
        self._tokens = (match for match in _TOKEN.finditer(text) if not match[0].startswith("#"))
        self._token, self._offset = "\n", 0
        self._array_lengths: Counter[KeyPath] = Counter()
        table: KeyPath = ()
        while self._skip("\n"):
            if self._token == "[":
                table = self._scan_header()
            else:
                self._scan_pair(table)

    def of(self, path: KeyPath) -> tuple[int, int]:
        """Return the line and column, counted from 1. For a missing key, return those of the table that lacks it."""
        while path not in self._offsets:
            path = path[:-1]
        offset = self._offsets[path]
        line = bisect_right(self._line_starts, offset)
        return line, offset - self._line_starts[line - 1] + 1

    def _next(self) -> str:
        """Advance to the next token and return it. It is "" at the end of the text."""
        match = next(self._tokens, None)
        self._token, self._offset = (match[0], match.start()) if match else ("", 0)
        return self._token

    def _skip(self, *tokens: str) -> str:
        while self._token in tokens:
            self._next()
        return self._token

    def _scan_header(self) -> KeyPath:
        start, is_array = self._offset, self._next() == "["
        self._skip("[")
        path = self._scan_key(())
        self._skip("]")
        if is_array:
            self._array_lengths[path] += 1
            path = (*path, self._array_lengths[path] - 1)
        self._offsets[path] = start
        return path

    def _scan_key(self, path: KeyPath) -> KeyPath:

        while True:
            quoted = self._token[0] in "'\""
            path = (*path, tomllib.loads(f"key={self._token}")["key"] if quoted else self._token)
            if len(path) <= _MAX_DEPTH:
                self._offsets.setdefault(path, self._offset)
            if self._next() != ".":
                return path
            self._next()
            if path in self._array_lengths:
                path = (*path, self._array_lengths[path] - 1)

    def _scan_pair(self, table: KeyPath) -> None:
        path = self._scan_key(table)
        self._skip("=")
        self._scan_value(path)

    def _scan_value(self, path: KeyPath) -> None:
        opening, count = self._token, 0
        if opening not in ("[", "{"):
            while self._next() not in (",", "]", "}", "\n", ""):
                pass
            return
        self._next()
        while self._skip("\n", ",") not in ("]", "}"):
            if opening == "{":
                self._scan_pair(path)
            else:
                if len(path) < _MAX_DEPTH:
                    self._offsets[*path, count] = self._offset
                self._scan_value((*path[:_MAX_DEPTH], count))
                count += 1
        self._next()
