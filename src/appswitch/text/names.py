"""Formats a list of names for a message."""

from collections.abc import Iterable

_MAX_LISTED, _MAX_LENGTH = 5, 63


def format_names(names: Iterable[object]) -> str:
    """Return the first few names, separated by commas, and the number of the others."""
    truncated = [str(name)[:_MAX_LENGTH] for name in names]
    more = f" and {len(truncated) - _MAX_LISTED} more" if len(truncated) > _MAX_LISTED else ""
    return ", ".join(truncated[:_MAX_LISTED]) + more
