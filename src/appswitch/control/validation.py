"""Turns the untrusted JSON of a control socket client into a typed request of `requests.py`. No I/O.

This module checks types and ranges. Handlers check only what depends on the switch's state or on a value's meaning.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

from appswitch.control import requests, wire
from appswitch.control.errors import SwitchError
from appswitch.control.requests import ControlRequest
from appswitch.model.routing import cluster_ip
from appswitch.model.serving import draining
from appswitch.model.telemetry import event, flow

TYPES: dict[str, type[ControlRequest]] = {kind.op: kind for kind in vars(requests).values() if hasattr(kind, "op")}
#: The modules that `requests.py` names in annotations, but does not import.
_MODULES = {"cluster_ip": cluster_ip, "draining": draining, "event": event, "flow": flow}
_SCALARS = {str: "a string", int: "an integer", float: "a number", bool: "true or false", NoneType: "null"}


def parse(message: wire.Message) -> ControlRequest:
    """Return the typed request, or raise SwitchError. Ignore unknown keys, which newer commands may send."""
    op = message.get("op")
    if not isinstance(op, str) or op not in TYPES:
        raise SwitchError(f"{wire.UNKNOWN_REQUEST}: use the `appswitch` that started it")
    kind, fields = TYPES[op], {}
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


class Schema(NamedTuple):
    """The check of one field, with a description of its valid values for error messages."""

    description: str
    accepts: Callable[[Any], bool]


@cache
def _schemas(op: str) -> dict[str, Schema]:
    hints = get_type_hints(TYPES[op], localns=_MODULES, include_extras=True)
    return {name: schema_of(hint) for name, hint in hints.items() if name != "op"}


def schema_of(hint: Any) -> Schema:
    """Compile a type annotation into a check of decoded JSON."""
    origin, args = get_origin(hint), get_args(hint)
    if hint in (Any, object):
        return Schema("anything", lambda _: True)
    if origin is None:
        types = (int, float) if hint is float else (hint,)
        return Schema(_SCALARS[hint], lambda value: type(value) in types)  # not isinstance: a bool is an int
    if origin is Literal or (origin is Annotated and isinstance(args[1], frozenset)):
        choices = sorted(args if origin is Literal else args[1])
        return Schema(f"one of {', '.join(choices)}", lambda value: value in choices)
    if origin is Annotated:
        number, (low, high) = schema_of(args[0]), args[1]
        text = f"{number.description} from {low} to {high}"
        return Schema(text, lambda value: number.accepts(value) and low <= value <= high)
    texts, checks = zip(*map(schema_of, args), strict=True)
    if origin in (Union, UnionType):
        return Schema(" or ".join(texts), lambda value: any(check(value) for check in checks))
    if origin in (list, Sequence):
        return Schema(f"[{texts[0]}, …]", lambda value: type(value) is list and all(map(checks[0], value)))
    if origin in (dict, Mapping):
        return Schema(f"{{key: {texts[1]}}}", lambda value: type(value) is dict and all(map(checks[1], value.values())))
    assert origin is tuple, hint
    return Schema(
        f"[{', '.join(texts)}]",
        lambda value: type(value) is list and len(value) == len(checks) and all(map(operator.call, checks, value)),
    )
