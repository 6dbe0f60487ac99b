"""Finds the syntax that TOML 1.1 has added. tomllib accepts it from Python 3.15 on, and refuses it before."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from appswitch.util.text.toml_limits import STRING

_TOKEN = re.compile(rf"#[^\n]*|{STRING}|[\w:.+-]+|[^ \t]", re.DOTALL)
_ESCAPE = re.compile(r"\\.", re.DOTALL)
_TIME_WITHOUT_SECONDS = re.compile(r"[^:]*:\d\d(?!:)")


class NewSyntax(NamedTuple):
    """One use of TOML 1.1: where it is, what it is, and how to write it in TOML 1.0."""

    offset: int
    description: str
    remedy: str


def new_syntax(text: str) -> Iterator[NewSyntax]:
    """Yield what only TOML 1.1 allows. The text must have Unix line endings."""
    brackets: list[str] = []
    comma_offset = None
    for match in _TOKEN.finditer(text):
        token = match[0]
        if token in ("[", "{"):
            brackets.append(token)
        elif token in ("]", "}"):
            del brackets[-1:]
            if token == "}" and comma_offset is not None:
                yield NewSyntax(comma_offset, "a comma before }", "remove the comma")
        elif token == "\n" and brackets[-1:] == ["{"]:
            yield NewSyntax(match.start(), "a line break between { and }", "write the table on one line")
        elif token[0] == '"':
            yield from _new_escapes(token, match.start())
        elif token[0].isdigit() and _TIME_WITHOUT_SECONDS.match(token):
            yield NewSyntax(match.start(), "a time without seconds", "add the seconds")
        comma_offset = match.start() if token == "," else None


def _new_escapes(string: str, offset: int) -> Iterator[NewSyntax]:
    for escape in _ESCAPE.finditer(string):
        if escape[0] in (r"\e", r"\x"):
            yield NewSyntax(offset + escape.start(), f"the escape {escape[0]}", r"write \u and four hexadecimal digits")
