"""A file of settings, as whatever editor may have saved it."""

from __future__ import annotations

import os
import re
import stat
import tomllib
import unicodedata
from collections.abc import Mapping
from functools import partial
from typing import Any, NamedTuple

from appswitch.control.errors import SwitchError
from appswitch.text import saved_text
from appswitch.text.toml_limits import check_limits

_SIZE = 1 << 20
_OTHERS_READ = stat.S_IRGRP | stat.S_IROTH


class File(NamedTuple):
    """What stands in it, as a text and as TOML; `open`: others than its owner may read it."""

    path: str
    text: str = ""
    values: Mapping[str, Any] = {}
    open: bool = False

    def words(self, name: str, many: bool) -> list[object]:
        """What a setting is given there, if `many` perhaps in a list: texts, but for what can be no setting's value."""
        value = self.values[name]
        found = value if many and isinstance(value, list) else [value]
        write = partial(self._mode, name) if name == "socket-mode" else str
        return [write(word) if type(word) is int else word for word in found]

    def _mode(self, name: str, value: int) -> str:
        """The octal digits that are meant: TOML takes 0o660 and 432 for the same, but 660 is written as for chmod."""
        as_for_chmod = re.search(rf"""^\s*["']?{name}["']?\s*=\s*{value}\b""", self.text, re.MULTILINE)
        return str(value) if as_for_chmod else f"{value:o}"


def read(path: str, must: bool) -> File:
    """The file's settings; none when it `must` not be there and is not. SwitchError."""
    try:
        with open(path, "rb") as file:
            data, mode = file.read(_SIZE + 1), os.fstat(file.fileno()).st_mode
    except (FileNotFoundError, NotADirectoryError):
        if must:
            raise SwitchError(f"{path} does not exist: give --config an existing file") from None
        return File(path)
    except OSError as error:
        raise SwitchError(f"cannot read {path} ({error.strerror}): fix that, or give --config another file") from None
    if len(data) > _SIZE:
        raise SwitchError(f"{path} is larger than {_SIZE >> 20} MiB: give --config a file of settings")
    text = decoded(path, data).replace("\r\n", "\n").replace("\r", "\n")
    try:
        check_limits(text)
        return File(path, text, tomllib.loads(text), bool(mode & _OTHERS_READ))
    except (ValueError, RecursionError) as error:
        raise SwitchError(f"{path} is not TOML: {_explained(text, str(error))}") from None


def decoded(path: str, data: bytes) -> str:
    try:
        return saved_text.decode(data)
    except saved_text.NotText as error:
        raise SwitchError(f"{path} is not TOML: {error}; save it as UTF-8") from None


def _explained(text: str, error: str) -> str:
    """The parser's words, with the character that it stumbled over if an eye may miss it, else with what is right."""
    found = re.search(r"at line (\d+), column (\d+)", error)
    if found:
        line = text.split("\n")[int(found[1]) - 1]
        char = line[int(found[2]) - 1 : int(found[2])]
        if char and not (char.isascii() and char.isprintable()):
            return f"{error}, where there is {unicodedata.name(char, 'a control character')} (U+{ord(char):04X})"
    return f'{error}; write settings as in workers = 2 and log-level = "info"'
