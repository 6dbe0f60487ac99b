"""Words the reports at a sandbox's exit."""

lazy from collections.abc import Sequence

_MAX_NAMED = 5


def name_some(items: Sequence[object]) -> str:
    """Return the first few items, separated by commas, and the number of the others."""
    more = f" and {len(items) - _MAX_NAMED:,} more" if len(items) > _MAX_NAMED else ""
    return ", ".join(map(str, items[:_MAX_NAMED])) + more
