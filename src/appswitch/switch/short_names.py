"""Expands containers' short names in commands: `db` means `db.shop`, of the project `shop`, if that is unambiguous."""

from appswitch.control.errors import SwitchError
from appswitch.table.store import Table

_MAX_LISTED = 8


def full_name(table: Table, name: str) -> str:
    """Return the one name that `name` abbreviates, or else `name` itself. Raises SwitchError if it is ambiguous."""
    if not name.isascii() or name.isdecimal() or table.vip_of(name.lower()) is not None:
        return name
    names = sorted({engine_namespace.name for engine_namespace in table.engine_namespaces.with_alias(name.lower())})
    if len(names) > 1:
        listed = ", ".join(names[:_MAX_LISTED]) + ", …" * (len(names) > _MAX_LISTED)
        raise SwitchError(f"the name {name!r} is ambiguous: write one of {listed}")
    return names[0] if names else name
