"""Generates docs/reference/python.md from signatures and docstrings. Run it with `make generate`.

The result is plain Markdown, so that it can be read in a repository browser and in the packages too.
"""

import enum
import inspect
import json
import types
import typing
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated, Any, Literal, NotRequired, Unpack, get_args, get_origin, get_type_hints, is_typeddict

from appswitch import client, testing
from appswitch.testing import pytest_plugin

PAGE = Path(__file__).parents[1] / "docs/reference/python.md"

#: The classes that users create themselves. They come first, with their constructors.
_ENTRY_POINTS = (testing.Network, client.Client)
_MAX_SIGNATURE_WIDTH = 80

_INTRODUCTION = """\
# Python API

AppSwitch has these public Python interfaces. All of its other modules are internal, and can change in any release.

| Interface | Use it to |
|---|---|
| [pytest fixtures](#pytest-fixtures) | give each [test](../guides/testing.md) a private network |
| [`appswitch.testing`](#appswitchtesting) | start programs and inject faults from any Python program |
| [`appswitch.client`](#appswitchclient) | read the state of a running switch through its [HTTP API](api.md) |

This page is generated from the docstrings by `make generate`."""

_FIXTURES = "pytest finds these fixtures by itself when AppSwitch is installed in the same environment."

_TESTING = """\
Create a [`Network`](#network), or take one from a fixture. Its methods return the other objects of this module.

```python
from appswitch.testing import Network

with Network() as network:
    network.start(["redis-server", "--protected-mode", "no"], name="db", ready=6379)
    network.run(["redis-cli", "-h", "db", "ping"], check=True)
```"""

_CLIENT = """\
Create a [`Client`](#client). Its methods return the same documents that the commands print with `-o json`.

```python
from appswitch.client import Client

for instance in Client().services():
    print(instance["name"], instance["port"])
```"""

_DOCUMENTS = """\
Each document is a typed dictionary of the module `appswitch.client.documents`. [`Client.openapi`](#clientopenapi)
and the API's `/openapi.json` describe all keys. Where a description says null, the value in Python is `None`. A later
version may add keys. A key that ends in `_s` holds seconds, a key that ends in `_us` holds microseconds, and `vip` is a
program's virtual IP."""


def type_name(annotation: Any) -> str:
    """Return a type as it is written in source code, without module names, and the same in every version of Python."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Annotated, NotRequired):
        return type_name(arguments[0])
    if origin in (typing.Union, types.UnionType):
        return " | ".join(map(type_name, arguments))
    if origin is Literal:
        return f"Literal[{', '.join(map(json.dumps, arguments))}]"
    if origin is not None:
        return f"{type_name(origin)}[{', '.join(map(type_name, arguments))}]"
    return "None" if annotation in (None, types.NoneType) else annotation.__name__


def _value(default: object) -> str:
    if isinstance(default, enum.Enum):
        return default.name
    return json.dumps(default) if isinstance(default, str) else repr(default)


def _parameters(function: Callable[..., Any]) -> Iterator[str]:
    """Yield a method's parameters after `self`. Keywords that a private dictionary type declares are spelled out."""
    hints = get_type_hints(function)
    has_star = False
    for name, parameter in list(inspect.signature(function).parameters.items())[1:]:
        hint = hints[name]
        if parameter.kind is parameter.VAR_POSITIONAL:
            has_star = True
            yield f"*{name}: {type_name(hint)}"
        elif get_origin(hint) is Unpack and get_args(hint)[0].__name__.startswith("_"):
            if not has_star:
                yield "*"
            yield from (f"{key}: {type_name(each)} = ..." for key, each in get_type_hints(get_args(hint)[0]).items())
        elif parameter.kind is parameter.VAR_KEYWORD:
            yield f"**{name}: {type_name(hint)}"
        else:
            if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
                has_star = True
                yield "*"
            default = "" if parameter.default is parameter.empty else f" = {_value(parameter.default)}"
            yield f"{name}: {type_name(hint)}{default}"


def signature(start: str, function: Callable[..., Any], end: str = "") -> str:
    """Return the parameters between `start` and `end`, each on a line of its own if one line would be too long."""
    parameters = list(_parameters(function))
    line = f"{start}({', '.join(parameters)}){end}"
    if len(line) <= _MAX_SIGNATURE_WIDTH:
        return line
    return f"{start}(\n" + "".join(f"    {parameter},\n" for parameter in parameters) + f"){end}"


def _code(source: str) -> str:
    return f"```python\n{source}\n```"


def _docstring(public: Any) -> str:
    if not public.__doc__:
        raise ValueError(f"{public!r} is public, so it needs a docstring")
    return inspect.cleandoc(public.__doc__)


def _class(cls: type) -> Iterator[str]:
    yield f"### {cls.__name__}"
    if cls in _ENTRY_POINTS:
        yield _code(signature(f"class {cls.__name__}", cls.__init__))
    elif issubclass(cls, Exception):
        yield _code(f"class {cls.__name__}({cls.__bases__[0].__name__})")
    yield _docstring(cls)
    if is_typeddict(cls):
        yield _code(_keys(cls))
    for name, member in vars(cls).items():
        if name.startswith("_"):
            continue
        yield f"#### {cls.__name__}.{name}"
        if isinstance(member, property):
            yield _code(f"{name}: {type_name(get_type_hints(member.fget)['return'])}")
        else:
            yield _code(signature(f"def {name}", member, f" -> {type_name(get_type_hints(member)['return'])}"))
        yield _docstring(member)


def _keys(dictionary: type) -> str:
    return "\n".join(f"{key}: {type_name(hint)}" for key, hint in get_type_hints(dictionary).items())


def _classes(module: types.ModuleType) -> Iterator[str]:
    """Yield the sections of a module's public classes. The entry point comes first, and the exceptions come last."""
    classes = [member for name in module.__all__ if isinstance(member := getattr(module, name), type)]
    for cls in sorted(classes, key=lambda cls: (cls not in _ENTRY_POINTS, issubclass(cls, Exception))):
        yield from _class(cls)


def _fixtures() -> Iterator[str]:
    for name, member in sorted(vars(pytest_plugin).items()):
        if hasattr(member, "__wrapped__"):  # only pytest.fixture wraps a function there
            yield f"### {name}"
            yield _docstring(member)


def text() -> str:
    parts = [_INTRODUCTION]
    parts += ["## pytest fixtures", _FIXTURES, *_fixtures()]
    parts += ["## appswitch.testing", _TESTING, *_classes(testing)]
    parts += ["## appswitch.client", _CLIENT, _DOCUMENTS, *_classes(client)]
    return "\n\n".join(parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(text())
