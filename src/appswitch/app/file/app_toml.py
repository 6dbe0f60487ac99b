"""Parses and validates app.toml (docs/reference/app-file.md). Every error names its line. This module does no I/O."""

import tomllib
from collections.abc import Callable, Collection
from typing import Any

from appswitch.app import hostnames
from appswitch.app.file import allow_lists, document
from appswitch.app.file.document import (
    EXTERNAL,
    INCLUDE,
    ONCE,
    OUTSIDE,
    RUN,
    AppEntry,
    AppFile,
    FileError,
    format_value,
)
from appswitch.model.identity import Refusal, check_address, check_name
from appswitch.model.options import host_ports
from appswitch.model.options.fields import Flag, Repeated, When
from appswitch.model.options.program_spec import FIELDS, ProgramSpec
from appswitch.model.policy.document.positions import Positions
from appswitch.util.text import duration, toml_errors
from appswitch.util.text.similar import similar_names
from appswitch.util.text.toml_limits import TooComplex, check_limits

_KINDS = (RUN, ONCE, INCLUDE, OUTSIDE)
#: A file cannot choose its own sandbox or proxy, because a confined program can edit it. The focus forwards ports.
_OPTIONS = {field.option: field for field in FIELDS if field.in_app_file}
_PART_KEYS = (
    *_KINDS,
    "needs",
    "calls",
    "dir",
    "env",
    "env-file",
    "instances",
    "singleton",
    "per-host",
    "restart",
    "ready",
    "stop-signal",
    "stop-timeout",
    *_OPTIONS,
)
_SHARED_OPTIONS = (allow_lists.ALLOW, allow_lists.AUDIT, ProgramSpec.exclusive_ports.option)
_TOP_KEYS = ("name", "ip", "strict", "docker", "setup", "env", "env-file", "host-ports", *_SHARED_OPTIONS)
_INCLUDE_KEYS = (INCLUDE, "needs", "calls", "env")
#: Maps the keys of Compose and other tools to ours, for suggestions in error messages.
_SYNONYMS = {
    "command": RUN,
    "cmd": RUN,
    "depends-on": "needs",
    "after": "needs",
    "each-host": "per-host",
    "every-host": "per-host",
    "environment": "env",
    "dotenv": "env-file",
    "working-dir": "dir",
    "cwd": "dir",
    "replicas": "instances",
    "port": "open",
    "ports": "open",
    "healthcheck": "health",
    "stop-grace-period": "stop-timeout",
    "kill-timeout": "stop-timeout",
}
_MAX_STOP_TIMEOUT = 43200.0


def parse(path: str, text: str) -> AppFile:
    """Parse the text of an app.toml. Raises FileError if it is invalid."""
    tables, positions = _load_toml(path, text)
    app_file = AppFile(path, {})
    for key, value in tables.items():
        line = app_file.lines[key] = positions.of((key,))[0]
        try:
            if key == "env" or not isinstance(value, dict):
                _set_top_level(app_file, key, value)
            else:
                name = document.part_name(key, app_file.entries)
                lines = {entry_key: positions.of((key, entry_key))[0] for entry_key in value}
                app_file.entries[name] = _parse_entry(path, name, line, value, lines)
        except (ValueError, Refusal) as error:
            raise FileError(path, line, str(error)) from None
    if not app_file.entries:
        raise FileError(path, 1, 'the file has no part: add a table such as [web], with run = "COMMAND"')
    return app_file


def _load_toml(path: str, text: str) -> tuple[dict[str, Any], Positions]:
    try:
        check_limits(text)
        return tomllib.loads(text), Positions(text)
    except TooComplex as error:
        raise FileError(path, error.line, error.reason) from None
    except RecursionError:
        raise FileError(path, 1, "its brackets are nested too deeply") from None
    except ValueError as error:
        reason = str(error).partition(" (at ")[0]
        line, _ = toml_errors.position(text, str(error))
        example = 'write tables as [web], and values as run = "npm start" or needs = ["db"]'
        hint = toml_errors.character_hint(text, str(error)) or example
        raise FileError(path, line, f"this is not TOML ({reason}): {hint}") from None


def _set_top_level(app_file: AppFile, key: str, value: object) -> None:
    match key, value:
        case "name", str(text):
            app_file.name = check_name(text.strip())
        case "ip", str(text):
            check_address(text)
            app_file.ip = text
        case "strict", bool(strict):
            app_file.strict = strict
        case "docker", bool(docker):
            app_file.docker = docker
        case "setup", str(text):
            document.check_value(text)
            app_file.setup = text.strip()
        case "host-ports" | "host_ports" | "host-port", _:
            app_file.host_ports = _convert(key, lambda given: host_ports.parse(_to_strings(given)), value)
        case _ if (option := key.replace("_", "-")) in _SHARED_OPTIONS:
            if option in app_file.options:
                raise ValueError(f"{option} is already set: keep one")
            app_file.options[option] = _convert(option, lambda given: _to_option(option, given), value)
            app_file.lines[option] = app_file.lines[key]
        case "env", _:
            app_file.env = _convert("env", _to_environment, value)
        case "env-file" | "env_file", _:
            if app_file.env_files is not None:
                raise ValueError("env-file is already set: keep one")
            app_file.env_files = _convert("env-file", _to_env_files, value)
            app_file.lines["env-file"] = app_file.lines[key]
        case "name" | "ip" | "strict" | "docker" | "setup", _:
            expected = "a string" if key in ("name", "ip", "setup") else "true or false"
            raise ValueError(f"{key} takes {expected}, not {format_value(value)}")
        case _, [dict(), *_]:
            raise ValueError(f"a part is a table with single brackets: write [{key[:80]}]")
        case _ if key in _PART_KEYS:
            raise ValueError(f"{key} belongs to a part: put it below a table such as [web]")
        case _:
            raise ValueError(_unknown_key_message(key, _TOP_KEYS))


def _parse_entry(path: str, name: str, line: int, table: dict[str, Any], lines: dict[str, int]) -> AppEntry:
    entry, values = AppEntry(name, line, RUN), {}
    for raw_key, value in table.items():
        key = "tag" if raw_key == "tags" else raw_key.replace("_", "-")
        key = "host-port" if key == "host-ports" else key
        if key in values:
            raise FileError(path, lines[raw_key], f"{key} is already set at line {entry.lines[key]}: keep one")
        if key not in _PART_KEYS:
            raise FileError(path, lines[raw_key], _unknown_part_key_message(name, raw_key, value))
        values[key], entry.lines[key] = value, lines[raw_key]
    kinds = [key for key in values if key in _KINDS]
    if len(kinds) != 1:
        error_line = entry.lines[kinds[1]] if kinds else line
        raise FileError(path, error_line, f"[{name}] needs exactly one of run, once, app and outside")
    if kinds != [OUTSIDE]:
        entry.kind = EXTERNAL if isinstance(values.get(INCLUDE), dict) else kinds[0]
    for key, value in values.items():
        try:
            _convert(key, lambda given: _set_entry_key(entry, key, given), value)  # noqa: B023  # (called immediately)
        except ValueError as error:
            raise FileError(path, entry.lines[key], str(error)) from None
    if entry.singleton and entry.instances > 1:
        raise FileError(path, entry.lines["singleton"], "a singleton has only one instance: remove one of the two keys")
    return entry


def _convert(key: str, convert: Callable[[Any], Any], value: object) -> Any:
    """Return `convert(value)`. If that fails, raise ValueError with `key` in front of the message."""
    try:
        return convert(value)
    except ValueError as error:
        raise ValueError(f"{key} {error}") from None
    except Refusal as refusal:
        raise ValueError(f"{key}: {refusal}") from None


def _set_entry_key(entry: AppEntry, key: str, value: object) -> None:
    """Validate and store one key of an entry. Raises ValueError with a message that follows the key's name."""
    if entry.kind == EXTERNAL and key != INCLUDE:
        raise ValueError("does not apply to an application that runs already: remove it")
    if entry.kind == INCLUDE and key not in _INCLUDE_KEYS:
        raise ValueError("does not apply to an included application: set it in that application's file")
    if entry.kind == ONCE and (
        key in ("instances", "singleton", "ready", "health") or (key, value) == ("restart", "always")
    ):
        raise ValueError("does not apply to a step that runs once: remove it, or use run")
    if entry.kind != ONCE and key == "per-host":
        raise ValueError("applies only to a step, which has once: to run this part on a host, name it in --only there")
    match key, value:
        case "run" | "once", str(text) if text.strip():
            entry.command = document.shell_command(document.check_value(text))
        case "run" | "once", [str(program), *_] as argv if program:
            entry.command = _to_strings(argv)
        case "run" | "once", _:
            raise ValueError(f"takes a command, as a string or a list of arguments, not {format_value(value)}")
        case "app", {"name": str(name), **rest} if not rest:
            entry.target = check_name(name)
        case "app", str(target) if target:
            entry.target = document.check_value(target)
        case "app", _:
            raise ValueError(f'takes a path, or {{ name = "NAME" }}, not {format_value(value)}')
        case "outside", str() | [str(), *_]:
            entry.outside = _to_strings(value)
        case "outside", _:
            raise ValueError(f'takes "HOST:PORT", or a list of those, not {format_value(value)}')
        case "needs", _:
            entry.needs = _to_part_names(value)
        case "calls", _:
            entry.calls = _to_part_names(value)
        case "hostname", _:
            entry.options[key] = [hostnames.check(_to_string(value))]
        case "dir", _:
            entry.dir = _to_string(value)
        case "env", _:
            entry.env = _to_environment(value)
        case "env-file", _:
            entry.env_files = _to_env_files(value)
        case "instances", int(count) if type(count) is int and 1 <= count <= document.MAX_INSTANCES:
            entry.instances = count
        case "instances", _:
            raise ValueError(f"takes a whole number from 1 to {document.MAX_INSTANCES}, not {format_value(value)}")
        case "singleton", bool(singleton):
            entry.singleton = singleton
        case "per-host", bool(per_host):
            entry.per_host = per_host
        case "singleton" | "per-host", _:
            raise ValueError(f"takes true or false, not {format_value(value)}")
        case "restart", str(word) if word.lower() in document.RESTARTS:
            entry.restart = word.lower()
        case "restart", _:
            raise ValueError(f'takes "no", "on-failure" or "always", not {format_value(value)}')
        case "stop-signal", str(word) if number := document.stop_signal_named(word):
            entry.stop_signal = number
        case "stop-signal", _:
            raise ValueError(f"takes one of {', '.join(document.STOP_SIGNALS)}, not {format_value(value)}")
        case "stop-timeout", _:
            entry.stop_timeout = duration.parse(_to_string(value), 1, _MAX_STOP_TIMEOUT)
        case "ready", str(word) if word.lower() in (document.LISTEN, document.START):
            entry.ready = word.lower()
        case "ready", int(port) if type(port) is int and 1 <= port <= 65535:
            entry.ready = port
        case "ready", _:
            raise ValueError(f'takes "listen", "start" or a port, not {format_value(value)}')
        case _:
            entry.options[key] = _to_option(key, value)


def _to_option(key: str, value: object) -> list[str]:
    """Return the values of an option of `appswitch run`."""
    if key == ProgramSpec.exclusive_ports.option and not isinstance(value, bool):
        if not isinstance(value, str) or value.strip().lower() != document.IN_CLUSTER:
            raise ValueError(f'takes true, false or "{document.IN_CLUSTER}", not {format_value(value)}')
        return [document.IN_CLUSTER]
    if isinstance(_OPTIONS[key], Flag):
        if not isinstance(value, bool):
            raise ValueError(f"takes true or false, not {format_value(value)}")
        return [str(value).lower()]
    if isinstance(_OPTIONS[key], When):
        return [str(_OPTIONS[key].encode(value if isinstance(value, bool) else _to_string(value).strip().lower()))]
    if isinstance(_OPTIONS[key], Repeated):
        return _to_strings(value)
    return [_to_string(value).strip().lower() if _OPTIONS[key].choices else _to_string(value)]


def _to_string(value: object) -> str:
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ValueError(f"takes a string or a number, not {format_value(value)}")
    return document.check_value(str(value))


def _to_strings(value: object) -> list[str]:
    return [_to_string(item) for item in (value if isinstance(value, list) else [value])]


def _to_part_names(value: object) -> list[str]:
    return list(dict.fromkeys(name.strip().lower() for name in _to_strings(value)))


def _to_env_files(value: object) -> list[str]:
    names = value if isinstance(value, list) else [value]
    if not all(isinstance(name, str) for name in names):
        raise ValueError(f'takes a path, a list of paths or "none", not {format_value(value)}')
    return document.env_file_names(list(map(str, names)))


def _to_environment(value: object) -> dict[str, str]:
    if not isinstance(value, dict):
        raise ValueError(f'takes a table, such as {{ DEBUG = "1" }}, not {format_value(value)}')
    for name in value:
        if not name or "=" in name or "\0" in name:
            raise ValueError(f"has the variable {format_value(name)}, which is not a valid name")
    return {
        name: str(item).lower() if isinstance(item, bool) else _convert(name[:80], _to_string, item)
        for name, item in value.items()
    }


def _unknown_part_key_message(part: str, key: str, value: object) -> str:
    if key == "via":
        return "a file cannot use your ssh login: run `appswitch forward --name NAME HOST:PORT --via SSH_HOST` yourself"
    if key == "strict":
        return "strict applies to the whole file: move it above the first table"
    if isinstance(value, dict) and not value.keys().isdisjoint(_KINDS):
        return f"parts do not nest: write [{key[:80]}], not [{part}.{key[:80]}]"
    return _unknown_key_message(key, _PART_KEYS)


def _unknown_key_message(key: str, known: Collection[str]) -> str:
    if key.replace("_", "-").startswith(ProgramSpec.egress_proxy.option):
        return "a proxy belongs to the machine, not to an application: set it with `appswitch up --egress-proxy`"
    candidates = {synonym: our_key for synonym, our_key in _SYNONYMS.items() if our_key in known}
    candidates |= {our_key: our_key for our_key in known}
    similar = similar_names(key[:80].lower().replace("_", "-"), candidates)
    hint = f"did you mean {candidates[similar[0]]}?" if similar else f"the keys here are {', '.join(known)}"
    return f"unknown key {format_value(key)}: {hint}"
