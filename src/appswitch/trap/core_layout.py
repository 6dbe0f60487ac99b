"""Verifies that Python's classes have the attributes and tuple positions that the C extension (native/) uses."""

from __future__ import annotations

import dis
from collections.abc import Iterator
from types import FunctionType, ModuleType

_ALL_FIELDS = "*"


def verify(layout: str, support: ModuleType) -> None:
    """Check the layout, and raise ImportError on a mismatch. The extension calls this while it loads.

    `layout` is native/names.h with a line for each class: "Class [*] attribute field=index ...". A star means that
    every field must be listed. `support` is the module `core_support`.
    """
    owners = {owner.__name__: owner for owner in support.CLASSES} | {"core_support": support}
    problems = []
    for name, *entries in map(str.split, layout.strip().splitlines()):
        if name in owners:
            problems += [f"{name}.{problem}" for problem in _mismatches(owners[name], entries)]
        else:
            problems.append(f"{name} is not in core_support.CLASSES")
    if problems:
        raise ImportError(f"native/names.h does not match the Python code: {', '.join(problems)}")


def _mismatches(owner: object, entries: list[str]) -> Iterator[str]:
    fields = getattr(owner, "_fields", ())
    wanted = {name: index for name, _, index in (entry.partition("=") for entry in entries) if name != _ALL_FIELDS}
    present = {*dir(owner), *_assigned(owner)}
    for name, index in wanted.items():
        if name not in present:
            yield f"{name} is missing"
        elif index and (int(index), name) not in enumerate(fields):
            yield f"{name} is not at position {index}"
    if _ALL_FIELDS in entries:
        yield from (f"{name} would be unset" for name in fields or vars(owner)["__slots__"] if name not in wanted)


def _assigned(owner: object) -> Iterator[str]:
    """Yield the attributes that a class's constructors set. No instance exists yet when the core loads."""
    for base in getattr(owner, "__mro__", ()):
        yield from vars(base).get("__dataclass_fields__", ())
        if isinstance(init := vars(base).get("__init__"), FunctionType):
            yield from (step.argval for step in dis.get_instructions(init) if step.opname == "STORE_ATTR")
