"""Turns the untrusted JSON of a control socket client into a typed request of `requests.py`. No I/O.

This module checks types and ranges. Handlers check only what depends on the switch's state or on a value's meaning.
"""

from functools import cache
from typing import ClassVar, get_origin, get_type_hints

from appswitch.control import requests, wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.util.text.annotated import Schema, schema_of

TYPES: dict[str, type[ControlRequest]] = {kind.op: kind for kind in vars(requests).values() if hasattr(kind, "op")}


def parse(message: wire.Message) -> ControlRequest:
    """Return the typed request, or raise SwitchError. Ignore unknown keys, which newer commands may send."""
    op = message.get("op")
    if not isinstance(op, str) or op not in TYPES:
        raise SwitchError(f"{wire.UNKNOWN_REQUEST}: use the `appswitch` that started it")
    kind = TYPES[op]
    fields = {}
    for name, schema in _schemas(op).items():
        if (key := name.removesuffix("_")) in message:
            if not schema.accepts(message[key]):
                raise malformed(f"`{key}` must be {schema.description}")
            fields[name] = message[key]
        elif not hasattr(kind, name):
            raise malformed(f"`{key}` is missing")
    return kind(**fields)


def malformed(problem: str) -> SwitchError:
    return SwitchError(f"the request is malformed ({problem}): use `appswitch` of the same version")


@cache
def _schemas(op: str) -> dict[str, Schema]:
    hints = get_type_hints(TYPES[op], include_extras=True)
    return {name: schema_of(hint) for name, hint in hints.items() if get_origin(hint) is not ClassVar}
