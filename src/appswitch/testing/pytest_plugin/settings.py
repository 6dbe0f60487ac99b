"""Reads the plugin's lists from pytest's configuration. They may have numbers and comments in each of its formats."""

import re
import shlex
import tomllib

import pytest

_SEMICOLON_COMMENT = re.compile(r"(^|\s);.*")
_VALUES = pytest.StashKey[dict[str, object]]()


def words_of(config: pytest.Config, name: str) -> list[str]:
    """Return the entries of an option. Raises UsageError."""
    values = config.stash.setdefault(_VALUES, {})
    if name not in values:
        values[name] = _value(config, name)
    value = values[name]
    if isinstance(value, list):
        return [str(item) for item in value]
    try:
        return shlex.split(_SEMICOLON_COMMENT.sub("", str(value)), comments=True)
    except ValueError:
        raise pytest.UsageError(f"the option {name} has an unclosed quote, or ends with a backslash") from None


def _value(config: pytest.Config, name: str) -> object:
    """Return a TOML list or number as it was written, and otherwise the option's text."""
    written = _toml_table(config).get(name)
    try:
        lines = config.getini(name)
    except TypeError, pytest.UsageError:  # in its native TOML tables, pytest accepts only a list of strings
        return written
    return lines if lines == written else "\n".join(map(str, lines))


def _toml_table(config: pytest.Config) -> dict[str, object]:
    if config.inipath is None or config.inipath.suffix != ".toml":
        return {}
    document = tomllib.loads(config.inipath.read_text(encoding="utf-8-sig"))
    table = document.get("pytest") or document.get("tool", {}).get("pytest", {})
    return dict(table.get("ini_options", table))
