"""Finds the known names that a mistyped one resembles."""

from collections.abc import Collection
lazy import difflib


def similar_names(word: str, known: Collection[str], limit: int = 1, cutoff: float = 0.6) -> list[str]:
    """Return the best matches first. Swapped neighbours rank highest, because difflib misses them in short names."""

    swaps = {word[:index] + word[index + 1] + word[index] + word[index + 2 :] for index in range(len(word) - 1)}
    swapped = sorted(swaps.intersection(known) - {word})
    return list(dict.fromkeys(swapped + difflib.get_close_matches(word, known, limit, cutoff)))[:limit]
