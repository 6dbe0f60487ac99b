"""Describes an injected fault in words, for `appswitch fault` and `appswitch status`."""

from appswitch.cli.output.formatting import Row, printable
from appswitch.util.text.duration import decimal


def effect_of(row: Row) -> str:
    """Return a text such as `refuse and cut (first 2)`."""
    effect = f"delay {decimal(row['delay'])}s" if row["delay"] else row["effect"]
    effects = " and ".join(filter(None, (effect, row["cut"] and "cut")))
    limits = [f"first {row['first']}"] if row["first"] else []
    if row["rate"] < 1:
        limits.append(f"{100 * row['rate']:g}%")
    return f"{effects} ({', '.join(limits)})" if limits else effects


def describe(row: Row) -> str:
    return printable(f"{effect_of(row)} from {row['from'] or 'all clients'} to {row['to']}")
