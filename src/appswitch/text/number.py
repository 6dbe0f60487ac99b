"""Whole numbers as people write them."""

from __future__ import annotations

import re

#: A hyphen, or the dash that word processors make of it.
_TO = re.compile(r"\s*[-\u2013]\s*")


def whole(text: str, least: int, most: int) -> int | None:
    """The number that a text of ASCII digits writes; None when it is no such text, or not between the bounds."""
    if not (text.isascii() and text.isdecimal() and len(text) <= 20):
        return None
    number = int(text)
    return number if least <= number <= most else None


def span(text: str, least: int, most: int) -> tuple[int, int] | None:
    """The first and last number of a text such as `40000-41000`; None when it is no such text."""
    numbers = [whole(word, least, most) for word in _TO.split(text)]
    if len(numbers) != 2 or numbers[0] is None or numbers[1] is None or numbers[0] > numbers[1]:
        return None
    return numbers[0], numbers[1]
