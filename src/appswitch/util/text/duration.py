"""Parses and formats the durations that options and labels take, such as 90, 1.5s, 500ms, 2 min, 1h30m or 2d."""

import re

_UNITS = {"ms": 0.001, "sec": 1, "s": 1, "min": 60, "m": 60, "h": 3600, "d": 86400, "": 1}
_NUMBER = r"[0-9]{0,9}\.?[0-9]{1,9}"
_MAX_PARTS = 4


def parse(text: str, minimum: float, maximum: float) -> float:
    """Return seconds. Raises ValueError with a message that continues the option's name: "takes ..."."""
    *pieces, rest = re.split(f"({_NUMBER}) ?({'|'.join(_UNITS)}) ?", text.strip().lower(), maxsplit=_MAX_PARTS)
    gaps, numbers, units = pieces[::3], pieces[1::3], pieces[2::3]  # a gap is unmatched text before a number
    if rest or any(gaps) or not numbers or (len(units) > 1 and "" in units):
        raise ValueError(f"takes a number of seconds, or a time such as 500ms, 90s or 1h30m, not {text[:80]!r}")
    seconds = sum(float(number) * _UNITS[unit] for number, unit in zip(numbers, units, strict=True))
    if not minimum <= seconds <= maximum:
        raise ValueError(f"takes a time from {decimal(minimum)}s to {decimal(maximum)}s, not {text[:80]!r}")
    return seconds


def decimal(seconds: float) -> str:
    """Format seconds without unit or exponent, as requests carry them."""
    return f"{seconds:.9f}".rstrip("0").rstrip(".")
