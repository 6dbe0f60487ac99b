"""In a command, `db` stands for the scoped name `db.shop` as long as it can stand for nothing else."""

from __future__ import annotations

from appswitch.control.errors import SwitchError
from appswitch.table.store import Table

_MAX_SHOWN = 8


def full_name(table: Table, word: str) -> str:
    """The word itself, unless it is short for one name. Raises SwitchError if it is short for several."""
    if not word.isascii() or word.isdecimal() or table.vip_of(word.lower()) is not None:
        return word
    names = sorted({each.name for each in table.sandboxes.called(word.lower())})
    if len(names) > 1:
        shown = ", ".join(names[:_MAX_SHOWN]) + ", …" * (len(names) > _MAX_SHOWN)
        raise SwitchError(f"the name {word!r} is ambiguous: write one of {shown}")
    return names[0] if names else word
