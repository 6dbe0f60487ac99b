"""Locates the syntax errors of tomllib, and explains those that a character which is hard to see has caused."""

import re
import unicodedata


def position(text: str, error: str) -> tuple[int, int]:
    """Return the line and column that an error message names, or else those of the end of the text."""
    if match := re.search(r"\(at line (\d+), column (\d+)\)$", error):
        return int(match[1]), int(match[2])
    return position_at(text, len(text))


def position_at(text: str, offset: int) -> tuple[int, int]:
    """Return the line and column of an offset, counted from 1."""
    return text.count("\n", 0, offset) + 1, offset - text.rfind("\n", 0, offset)


def character_hint(text: str, error: str) -> str:
    """Return advice if the error is at a character such as a no-break space, and otherwise "".

    For an error at the end of a line, the whole line counts, because a typographic quote leaves its string open.
    """
    number, column = position(text, error)
    line = text.split("\n")[number - 1]
    for char in reversed(line[column - 1 : column] or line):
        if char != "\t" and not " " <= char <= "~":
            return f"replace the {unicodedata.name(char, 'control character')} (U+{ord(char):04X}) by plain ASCII"
    return ""
