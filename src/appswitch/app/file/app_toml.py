"""Parses app.toml (docs/apps.md). Pure."""

from __future__ import annotations

import re
import signal
import tomllib
import unicodedata
from collections.abc import Callable, Collection
from typing import Any

from appswitch.app.file import document
from appswitch.app.file.document import EXTERNAL, INCLUDE, ONCE, RUN, Document, Entry, FileError, check_value, shown
from appswitch.model.identity import Refusal, check_address, check_name
from appswitch.model.policy.document.positions import Positions
from appswitch.model.program_spec import FIELDS, Repeated
from appswitch.text.similar import similar_names
from appswitch.text.toml_limits import TooComplex, check_limits

_KINDS = (RUN, ONCE, INCLUDE)
_OPTIONS = {field.option: field for field in FIELDS}
_PART_KEYS = (*_KINDS, "needs", "dir", "env", "instances", "restart", "ready", "stop-signal", *_OPTIONS)
_INCLUDE_KEYS = (INCLUDE, "needs", "env")
#: What Compose and other tools call them.
_SYNONYMS = {
    "command": RUN,
    "cmd": RUN,
    "depends-on": "needs",
    "after": "needs",
    "environment": "env",
    "working-dir": "dir",
    "cwd": "dir",
    "replicas": "instances",
    "port": "open",
    "ports": "open",
    "healthcheck": "health",
}


def parse(path: str, text: str) -> Document:
    """Raises FileError."""
    top, positions = _load(path, text)
    found = Document(path, {})
    for key, value in top.items():
        line = found.lines[key] = positions.of((key,))[0]
        try:
            if key == "env" or not isinstance(value, dict):
                _set_top_level(found, key, value)
            else:
                name = document.part_name(key, found.entries)
                lines = {word: positions.of((key, word))[0] for word in value}
                found.entries[name] = _entry(path, name, line, value, lines)
        except (ValueError, Refusal) as error:
            raise FileError(path, line, str(error)) from None
    if not found.entries:
        raise FileError(path, 1, 'the file has no part: add a table such as [web], with run = "COMMAND"')
    return found


def _load(path: str, text: str) -> tuple[dict[str, Any], Positions]:
    try:
        check_limits(text)
        return tomllib.loads(text), Positions(text)
    except TooComplex as error:
        raise FileError(path, error.line, error.reason) from None
    except RecursionError:
        raise FileError(path, 1, "its brackets are nested too deeply") from None
    except ValueError as error:
        reason, _, where = str(error).partition(" (at ")
        lines = text.split("\n")
        line, column = map(int, re.findall(r"\d+", where) or (len(lines), 1))
        char = lines[line - 1][column - 1 : column]
        hint = 'write tables as [web], and values as run = "npm start" or needs = ["db"]'
        if char and char != "\t" and not " " <= char <= "~":
            hint = f"replace the {unicodedata.name(char, 'control character')} (U+{ord(char):04X}) by plain ASCII"
        raise FileError(path, line, f"this is not TOML ({reason}): {hint}") from None


def _set_top_level(found: Document, key: str, value: object) -> None:
    match key, value:
        case "name", str(text):
            found.name = check_name(text.strip())
        case "ip", str(text):
            check_address(text)
            found.ip = text
        case "strict", bool(strict):
            found.strict = strict
        case "env", _:
            found.env = _named("env", _environment, value)
        case "name" | "ip" | "strict", _:
            raise ValueError(f"{key} takes {'true or false' if key == 'strict' else 'a string'}, not {shown(value)}")
        case _, [dict(), *_]:
            raise ValueError(f"a part is a table with single brackets: write [{key[:80]}]")
        case _ if key in _PART_KEYS:
            raise ValueError(f"{key} belongs to a part: put it below a table such as [web]")
        case _:
            raise ValueError(_unknown_key(key, ("name", "ip", "strict", "env")))


def _entry(path: str, name: str, line: int, table: dict[str, Any], lines: dict[str, int]) -> Entry:
    entry, values = Entry(name, line, RUN), {}
    for word, value in table.items():
        key = "tag" if word == "tags" else word.replace("_", "-")
        if key in values:
            raise FileError(path, lines[word], f"{key} is already set at line {entry.lines[key]}: keep one")
        if key not in _PART_KEYS:
            raise FileError(path, lines[word], _unknown_part_key(name, word, value))
        values[key], entry.lines[key] = value, lines[word]
    kinds = [key for key in values if key in _KINDS]
    if len(kinds) != 1:
        at = entry.lines[kinds[1]] if kinds else line
        raise FileError(path, at, f"[{name}] needs exactly one of run, once and app")
    entry.kind = EXTERNAL if isinstance(values.get(INCLUDE), dict) else kinds[0]
    for key, value in values.items():
        try:
            _named(key, lambda given: _set(entry, key, given), value)  # noqa: B023 (called at once)
        except ValueError as error:
            raise FileError(path, entry.lines[key], str(error)) from None
    return entry


def _named(key: str, convert: Callable[[Any], Any], value: object) -> Any:
    try:
        return convert(value)
    except ValueError as error:
        raise ValueError(f"{key} {error}") from None
    except Refusal as refusal:
        raise ValueError(f"{key}: {refusal}") from None


def _set(entry: Entry, key: str, value: object) -> None:
    """Raises ValueError with a message that continues the key's name."""
    if entry.kind == EXTERNAL and key != INCLUDE:
        raise ValueError("does not apply to an application that runs already: remove it")
    if entry.kind == INCLUDE and key not in _INCLUDE_KEYS:
        raise ValueError("does not apply to an included application: set it in that application's file")
    if entry.kind == ONCE and (key in ("instances", "ready", "health") or (key, value) == ("restart", "always")):
        raise ValueError("does not apply to a step that runs once: remove it, or use run")
    match key, value:
        case "run" | "once", str(text) if text.strip():
            entry.command = document.shell_command(check_value(text))
        case "run" | "once", [str(program), *_] as words if program:
            entry.command = _texts(words)
        case "run" | "once", _:
            raise ValueError(f"takes a command, as a string or a list of arguments, not {shown(value)}")
        case "app", {"name": str(name), **rest} if not rest:
            entry.target = check_name(name)
        case "app", str(target) if target:
            entry.target = check_value(target)
        case "app", _:
            raise ValueError(f'takes a path, or {{ name = "NAME" }}, not {shown(value)}')
        case "needs", _:
            entry.needs = list(dict.fromkeys(name.strip().lower() for name in _texts(value)))
        case "dir", _:
            entry.dir = _text(value)
        case "env", _:
            entry.env = _environment(value)
        case "instances", int(count) if type(count) is int and 1 <= count <= document.MAX_INSTANCES:
            entry.instances = count
        case "instances", _:
            raise ValueError(f"takes a whole number from 1 to {document.MAX_INSTANCES}, not {shown(value)}")
        case "restart", str(word) if word.lower() in document.RESTARTS:
            entry.restart = word.lower()
        case "restart", _:
            raise ValueError(f'takes "no", "on-failure" or "always", not {shown(value)}')
        case "stop-signal", str(word) if (name := word.upper().removeprefix("SIG")) in document.STOP_SIGNALS:
            entry.stop_signal = signal.Signals[f"SIG{name}"]
        case "stop-signal", _:
            raise ValueError(f"takes one of {', '.join(document.STOP_SIGNALS)}, not {shown(value)}")
        case "ready", str(word) if word.lower() in (document.LISTEN, document.START):
            entry.ready = word.lower()
        case "ready", int(port) if type(port) is int and 1 <= port <= 65535:
            entry.ready = port
        case "ready", _:
            raise ValueError(f'takes "listen", "start" or a port, not {shown(value)}')
        case _ if isinstance(_OPTIONS[key], Repeated):
            entry.options[key] = _texts(value)
        case _:
            entry.options[key] = [_text(value).strip().lower() if _OPTIONS[key].choices else _text(value)]


def _text(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError(f"takes a string or a number, not {shown(value)}")
    return check_value(str(value))


def _texts(value: object) -> list[str]:
    return [_text(item) for item in (value if isinstance(value, list) else [value])]


def _environment(value: object) -> dict[str, str]:
    if not isinstance(value, dict):
        raise ValueError(f'takes a table, such as {{ DEBUG = "1" }}, not {shown(value)}')
    for name in value:
        if not name or "=" in name or "\0" in name:
            raise ValueError(f"has the variable {shown(name)}, which is not a valid name")
    return {
        name: str(item).lower() if isinstance(item, bool) else _named(name[:80], _text, item)
        for name, item in value.items()
    }


def _unknown_part_key(part: str, key: str, value: object) -> str:
    if key == "strict":
        return "strict applies to the whole file: move it above the first table"
    if isinstance(value, dict) and not value.keys().isdisjoint(_KINDS):
        return f"parts do not nest: write [{key[:80]}], not [{part}.{key[:80]}]"
    return _unknown_key(key, _PART_KEYS)


def _unknown_key(key: str, known: Collection[str]) -> str:
    meant = {word: ours for word, ours in _SYNONYMS.items() if ours in known} | {word: word for word in known}
    similar = similar_names(key[:80].lower().replace("_", "-"), meant)
    hint = f"did you mean {meant[similar[0]]}?" if similar else f"the keys here are {', '.join(known)}"
    return f"unknown key {shown(key)}: {hint}"
