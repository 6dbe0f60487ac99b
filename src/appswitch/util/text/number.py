"""Parses whole numbers and ranges of them from user input."""

import re

#: The separator of a range: a hyphen, or the en dash that word processors replace it with.
_RANGE_SEPARATOR = re.compile(r"\s*[-\u2013]\s*")


def whole(text: str, minimum: int, maximum: int) -> int | None:
    """Parse a string of ASCII digits. Return None if it is anything else, or if the number is out of bounds."""
    if not (text.isascii() and text.isdecimal() and len(text) <= 20):
        return None
    number = int(text)
    return number if minimum <= number <= maximum else None


def span(text: str, minimum: int, maximum: int) -> tuple[int, int] | None:
    """Parse a range such as `40000-41000` into its first and last number. Return None if it is invalid."""
    numbers = [whole(word, minimum, maximum) for word in _RANGE_SEPARATOR.split(text)]
    if len(numbers) != 2 or numbers[0] is None or numbers[1] is None or numbers[0] > numbers[1]:
        return None
    return numbers[0], numbers[1]
