"""Parses a .env file as python-dotenv does, and a line that it rejects as foreman does. This module does no I/O.

Messages never quote a line, because it may hold a secret.
"""

import io
import re
from collections import ChainMap
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from dotenv.parser import parse_stream
from dotenv.variables import Variable, parse_variables

from appswitch.app.file import document
from appswitch.app.file.document import FileError

#: The maximum size in bytes of all values of a file together, after `${NAME}` is expanded.
MAX_ENV_SIZE = 1 << 20
#: The maximum number of lines that python-dotenv rejects. Each may cost a pass over the rest of the file.
MAX_IRREGULAR_LINES = 200
_SINGLE_QUOTED = re.compile(r"[^=]*=\s*'")
_ASSIGNMENT = re.compile(r"(?:export\s+)?(\w+)=(.*)", re.ASCII)


class _Assignment(NamedTuple):
    line: int
    key: str
    value: str
    is_literal: bool  # `${NAME}` stays as it is


def parse(
    path: str, text: str, known: Mapping[str, str], warn: Callable[[str], object], withheld: Collection[str] = ()
) -> dict[str, str]:
    """Return the variables of a .env file, and warn of the lines that are skipped. Raises FileError.

    `${NAME}` is expanded from earlier lines or from `known`, except in single quotes. It is an error to name one of
    `withheld`, the shell's variables that a sandbox must not get.
    """
    variables: dict[str, str] = {}
    visible, total = ChainMap(variables, dict(known)), 0
    incomplete: dict[int, str] = {}
    for line, key, value, is_literal in _assignments(path, text, warn):
        try:
            expanded, has_unset = (
                (value, False) if is_literal else _expand(document.check_value(value), visible, withheld)
            )
            variables[key] = document.check_value(expanded)
        except ValueError as problem:
            raise FileError(path, line, f"{key[:80]} {problem}") from None
        if has_unset:
            incomplete[line] = key
        total += len(expanded)
        if total > MAX_ENV_SIZE:
            raise FileError(path, line, f"the values exceed {MAX_ENV_SIZE >> 20} MiB together: put some into files")
    if incomplete:
        warn(
            f"{path}:{min(incomplete)}: a ${{NAME}} in {document.format_names(incomplete.values())} is not set, so it "
            "is left out: set it, write ${NAME:-}, or keep the text with single quotes"
        )
    return variables


def _assignments(path: str, text: str, warn: Callable[[str], object]) -> Iterator[_Assignment]:
    skipped: list[int] = []
    unclosed: list[int] = []
    bindings, offset, next_line, irregular = parse_stream(io.StringIO(text)), 0, 1, 0
    while (binding := next(bindings, None)) is not None:
        key, value, source = binding.key, binding.value, binding.original.string
        start = len(source) - len(source.lstrip())  # dotenv starts at preceding blank lines
        line = next_line + source.count("\n", 0, start)
        if binding.error:
            if (irregular := irregular + 1) > MAX_IRREGULAR_LINES:
                raise FileError(path, line, f"over {MAX_IRREGULAR_LINES} lines are not NAME=VALUE: correct the file")
            first, newline, rest = source[start:].partition("\n")
            if rest:  # a stray quote has swallowed further lines
                source = source[:start] + first + newline
                bindings = parse_stream(io.StringIO(text[offset + len(source) :]))
            if match := _ASSIGNMENT.fullmatch(first.rstrip()):
                unclosed += [line] if match[2].count(match[2][:1]) == 1 else []
                yield _Assignment(line, match[1], _unquote(match[2]), is_literal=True)
            else:
                skipped.append(line)
        elif key is not None and (value is None or "\0" in key):
            skipped.append(line)
        elif key is not None and value is not None:
            yield _Assignment(line, key, value, is_literal=bool(_SINGLE_QUOTED.match(source)))
        offset, next_line = offset + len(source), next_line + source.count("\n")
    if skipped:
        warn(document.skipped_lines_message(path, skipped, "NAME=VALUE"))
    if unclosed:
        warn(f"{path}:{unclosed[0]}: a quote is not closed, so it is part of the value: close it")


def _unquote(value: str) -> str:
    """Remove the outer quotes of a value, whatever lies between them."""
    if len(value) < 2 or value[0] != value[-1] or value[0] not in "'\"":
        return value
    if value[0] == "'":
        return value[1:-1]
    return re.sub(r"\\(.)", lambda match: "\n" if match[1] == "n" else match[1], value[1:-1])


def _expand(value: str, known: Mapping[str, str], withheld: Collection[str]) -> tuple[str, bool]:
    """Return the expanded value, and whether it names an unset variable without a default. Raises ValueError."""
    expanded, has_unset = "", False
    for atom in parse_variables(value):
        if isinstance(atom, Variable) and atom.name not in known:
            if atom.name in withheld:
                raise ValueError(
                    f"uses ${{{atom.name}}} of your shell, which the sandbox does not get: undo that, or add "
                    f"--pass-env {atom.name} to `appswitch app up`"
                )
            has_unset |= atom.default is None
        expanded += atom.resolve(known)
        if len(expanded) > document.MAX_VALUE:
            break
    return expanded, has_unset
