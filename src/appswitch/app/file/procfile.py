"""Parses a Procfile and a .env file, with the conventions of foreman and Heroku. This module does no I/O."""

from __future__ import annotations

import io
import re
from collections import ChainMap
from collections.abc import Mapping

from dotenv.parser import parse_stream
from dotenv.variables import parse_variables

from appswitch.app.file import document
from appswitch.app.file.document import LISTEN, ONCE, RUN, AppEntry, AppFile, FileError
from appswitch.text.number import whole

_FIRST_PORT, _PORT_STEP = 5000, 100
#: The maximum size in bytes of all values of a .env file together, after `${NAME}` is expanded.
MAX_ENV_SIZE = 1 << 20
_SINGLE_QUOTED = re.compile(r"[^=]*=\s*'")


def parse(path: str, text: str, port: str | None) -> AppFile:
    """Parse a Procfile. The first process gets `port` ($PORT), and each further one 100 more. Raises FileError."""
    entries: dict[str, AppEntry] = {}
    for number, line in enumerate(text.split("\n"), 1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        raw_name, _, command = (piece.strip() for piece in line.partition(":"))
        try:
            if not command:
                raise ValueError("expected NAME: COMMAND, such as web: npm start")
            name = document.part_name(raw_name, entries)
        except ValueError as error:
            raise FileError(path, number, str(error)) from None
        try:
            arguments = document.shell_command(document.check_value(command))
        except ValueError as error:
            raise FileError(path, number, f"the command {error}") from None
        entries[name] = AppEntry(name, number, ONCE if name == "release" else RUN, arguments)
    if not entries:
        raise FileError(path, 1, "the file has no process: add a line such as web: npm start")
    first_port = whole(port.strip(), 1, 65535) if port else _FIRST_PORT
    if first_port is None:
        reason = f"$PORT is {document.format_value(port)}: set it to a port from 1 to 65535, or unset it"
        raise FileError(path, 1, reason)
    for index, entry in enumerate(entry for entry in entries.values() if entry.kind == RUN):
        entry.env = {"PORT": str(first_port + _PORT_STEP * index)}
        entry.needs = ["release"] if "release" in entries else []
        if entry.name == "web":
            entry.ready, entry.opens_any = LISTEN, True
    return AppFile(path, entries)


def parse_env(path: str, text: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a .env file. Raises FileError for the invalid lines that python-dotenv would skip.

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
            expanded = value if _SINGLE_QUOTED.match(source) else _expand(document.check_value(value), known)
            variables[key] = document.check_value(expanded)
        except ValueError as problem:
            raise FileError(path, line, f"{key[:80]} {problem}") from None
        total += len(variables[key])
        if total > MAX_ENV_SIZE:
            raise FileError(path, line, f"the values exceed {MAX_ENV_SIZE >> 20} MiB together: put some into files")
    return variables


def _expand(value: str, known: Mapping[str, str]) -> str:
    expanded = ""
    for atom in parse_variables(value):
        expanded += atom.resolve(known)
        if len(expanded) > document.MAX_VALUE:
            break
    return expanded
