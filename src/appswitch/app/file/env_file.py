"""Parses a .env file with python-dotenv, but reports the invalid lines that the library would skip. Pure."""

from __future__ import annotations

import io
import re
from collections import ChainMap
from collections.abc import Mapping

from dotenv.parser import parse_stream
from dotenv.variables import parse_variables

from appswitch.app.file.document import MAX_VALUE, FileError, check_value

#: The maximum size in bytes of all values together, after `${NAME}` is expanded.
MAX_TOTAL_SIZE = 1 << 20
_SINGLE_QUOTED = re.compile(r"[^=]*=\s*'")


def parse(path: str, text: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a .env file. Raises FileError if it is invalid.

    `${NAME}` is expanded from earlier lines or from `environment`, except in single quotes.
    """
    variables: dict[str, str] = {}
    known, total = ChainMap(variables, dict(environment)), 0
    for key, value, (source, line), error in parse_stream(io.StringIO(text)):
        line += source.count("\n", 0, len(source) - len(source.lstrip()))  # dotenv starts at preceding blank lines
        # Errors do not quote the line, because it may hold a secret.
        if error or (key and "\0" in key):
            raise FileError(path, line, "expected NAME=VALUE, with any quotes closed")
        if key is None or value is None:
            continue
        try:
            variables[key] = check_value(value if _SINGLE_QUOTED.match(source) else _expand(check_value(value), known))
        except ValueError as problem:
            raise FileError(path, line, f"{key[:80]} {problem}") from None
        total += len(variables[key])
        if total > MAX_TOTAL_SIZE:
            raise FileError(path, line, f"the values exceed {MAX_TOTAL_SIZE >> 20} MiB together: put some into files")
    return variables


def _expand(value: str, known: Mapping[str, str]) -> str:
    expanded = ""
    for atom in parse_variables(value):
        expanded += atom.resolve(known)
        if len(expanded) > MAX_VALUE:
            break
    return expanded
