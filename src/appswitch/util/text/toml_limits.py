"""Limits to check before tomllib parses a document: its memory use is quadratic in the length of a dotted key."""

import re

MAX_KEY_PARTS, MAX_DOTS = 16, 300_000

# Closing quotes are optional, so that no text makes the scan backtrack.
_BASIC_STRING = r'"""[^"\\]*(?:(?:\\.|"(?!""))[^"\\]*)*"{0,5}|"[^"\\\n]*(?:\\.[^"\\\n]*)*"?'
_LITERAL_STRING = r"'{3}.*?(?:'{3,5}|\Z)|'[^'\n]*'?"
STRING = f"{_BASIC_STRING}|{_LITERAL_STRING}"
_TOKEN = re.compile(rf"#[^\n]*|{STRING}|[.=,\n]", re.DOTALL)


class TooComplex(ValueError):
    def __init__(self, text: str, offset: int, reason: str) -> None:
        self.line, self.column = text.count("\n", 0, offset) + 1, offset - text.rfind("\n", 0, offset)
        self.reason = reason
        super().__init__(f"{reason} (at line {self.line}, column {self.column})")


def check_limits(text: str) -> None:
    """Raise TooComplex if a key has too many parts, or all keys together have too many dots."""
    dots_in_key = dots = 0
    for token in _TOKEN.finditer(text):
        if token[0] == ".":
            dots_in_key, dots = dots_in_key + 1, dots + 1
            if dots_in_key >= MAX_KEY_PARTS:
                raise TooComplex(text, token.start(), f"a dotted key can have at most {MAX_KEY_PARTS} parts")
            if dots > MAX_DOTS:
                raise TooComplex(text, token.start(), f"all keys together can have at most {MAX_DOTS:,} dots")
        elif token[0] in ("=", ",", "\n"):
            dots_in_key = 0
