"""Checks and converts decoded JSON according to type annotations.

`schema_of` checks input that is not trusted, such as a control request. `map_values` walks a value along its
annotation, for the codec of the channel messages and for `from_json`, which reads what the switch has stored itself.
"""

import operator
from collections.abc import Callable, Mapping, Sequence
from dataclasses import is_dataclass
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

_SCALARS = {str: "a string", int: "an integer", float: "a number", bool: "true or false", NoneType: "null"}


class Schema(NamedTuple):
    """The check of one field, with a description of its valid values for error messages."""

    description: str
    accepts: Callable[[Any], bool]


def schema_of(hint: Any) -> Schema:
    """Compile a type annotation into a check of decoded JSON."""
    origin = get_origin(hint)
    args = get_args(hint)
    if hint in (Any, object):
        return Schema("anything", lambda _: True)
    if origin is None:
        types = (int, float) if hint is float else (hint,)
        return Schema(_SCALARS[hint], lambda value: type(value) in types)  # not isinstance: a bool is an int
    if origin is Literal or (origin is Annotated and isinstance(args[1], frozenset)):
        choices = sorted(args if origin is Literal else args[1])
        return Schema(f"one of {', '.join(choices)}", lambda value: value in choices)
    if origin is Annotated:
        number = schema_of(args[0])
        low, high = args[1]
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
        lambda value: (
            type(value) is list and len(value) == len(checks) and all(map(operator.call, checks, value, strict=True))
        ),
    )


@cache
def fields_of(kind: Any) -> dict[str, Any]:
    """Return the field types of a dataclass or NamedTuple, or an empty dict for any other type."""
    hints = get_type_hints(kind, include_extras=True) if is_dataclass(kind) or hasattr(kind, "_fields") else {}
    return {name: hint for name, hint in hints.items() if get_origin(hint) is not ClassVar}


def map_values(kind: Any, value: Any, convert: Callable[[Any, Any], Any]) -> Any:
    """Apply `convert` to a value, or to the contents of an `X | None`, a sequence or a tuple."""
    if type(kind) is type:  # the common case, which needs no inspection
        return convert(kind, value)
    origin = get_origin(kind)
    args = get_args(kind)
    if origin in (Union, UnionType):
        return None if value is None else map_values(args[0], value, convert)
    if origin in (list, Sequence):
        return [map_values(args[0], item, convert) for item in value]
    if origin is tuple:
        kinds = args[:1] * len(value) if args[-1] is ... else args
        return tuple(map_values(item_type, item, convert) for item_type, item in zip(kinds, value, strict=True))
    return convert(kind, value)


def to_json(value: Any) -> Any:
    """Return the compact JSON form of a value: bytes in hexadecimal, and a NamedTuple as the list of its fields."""
    if isinstance(value, tuple):
        return [to_json(item) for item in value]
    return value.hex() if isinstance(value, bytes) else value


def from_json(kind: Any, value: Any) -> Any:
    """Reverse `to_json`, without checking scalars. Raises TypeError or ValueError if the structure does not fit."""
    return map_values(kind, value, _from_json_item)


def _from_json_item(kind: Any, value: Any) -> Any:
    if fields := fields_of(kind):
        return kind(*map(from_json, fields.values(), kind(*value), strict=True))  # the inner call fills in the defaults
    return bytes.fromhex(value) if kind is bytes else value
